"""The pages of the operator log."""
