"""The guarantees about which jobs a claim gets."""
