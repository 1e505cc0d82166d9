"""An email backend that turns each message into a job, in the caller's transaction."""

from backwave_django.mail.backend import EmailBackend

__all__ = ["EmailBackend"]
