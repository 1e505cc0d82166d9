"""An app that was written against the first release, and runs on each one."""
