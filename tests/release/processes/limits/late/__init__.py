"""An app of its own, because on SQLite a process that knows an atomic job must run alone."""
