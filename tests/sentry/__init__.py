"""The Sentry integration, with the installed version of the real SDK."""
