"""Job functions that misbehave or are interrupted."""
