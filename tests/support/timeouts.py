"""Noticing a timeout, which is recorded only once the job's function has ended."""

from django.db.models import Q

from backwave_django.models import Job


def has_timed_out(handle):
    is_withheld = Q(lease__pending_timeout__isnull=False)
    return Job.objects.filter(is_withheld | Q(cause="timed_out"), pk=handle.id).exists()
