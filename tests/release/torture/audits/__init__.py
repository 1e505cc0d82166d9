"""The invariants that are checked against the tables and the journal after a run."""
