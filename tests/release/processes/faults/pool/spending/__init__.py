"""An app whose job spends tokens."""
