"""The oracles, which check the invariants of each simulated run."""
