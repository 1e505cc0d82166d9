"""Exceptions to the recorded public surface."""

#: Where two releases contradict each other. The upgrade notes give each edit.
CONTRADICTIONS = {
    "backwave.Cancelled is a AttemptSignal",
    "backwave.Cancelled is a BackwaveError",
    "backwave.Cancelled is a Exception",
    "backwave.models.Limit.rate_full_at",
    *(f"backwave.models.Queue.{name}" for name in ("limit", "limit_default", "window_default")),
    *(f"backwave.models.Queue.{name}" for name in ("rate", "rate_default", "rate_full_at")),
}
