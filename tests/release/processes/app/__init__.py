"""The app for tests with real processes. Its jobs record what they do in a ledger file."""
