"""A deterministic simulation of a cluster: real drivers, the reference store, injected faults."""
