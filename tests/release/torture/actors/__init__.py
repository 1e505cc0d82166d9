"""The processes of a run, and the faults that are injected into them."""
