"""Which due jobs a claim starts. ``store.claim`` explains how the parts work together."""
