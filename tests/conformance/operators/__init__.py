"""The guarantees about the actions of operators."""
