"""The guarantees about sweeps and purges."""
