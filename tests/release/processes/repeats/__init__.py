"""An app whose jobs are idempotent, or only look it."""
