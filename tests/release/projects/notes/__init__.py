"""An app as a user would write it. The tests copy it into a new project."""
