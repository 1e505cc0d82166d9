"""The status of owners, and the actions on them, in the admin of a project's own model."""
