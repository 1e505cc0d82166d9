"""Finds jobs by the beginning of their ID, or by the short ID that the admin lists."""

import re
from typing import Final
from uuid import UUID

from django.db.models import Q

from backwave_django.conf import get_config
from backwave_django.core.strings import strip_invisible
from backwave_django.models import Job

#: A shorter prefix of an id matches too many jobs to be useful.
MIN_ID_PREFIX_CHARS: Final = 6
_ID_DIGITS: Final = 32
#: The end of an ID as the list shortens it: ``01a2c06f…9c89``.
_SHORT_ID_SUFFIX: Final = re.compile(r"(?i)(?:…|\.{3})([0-9a-f]{0,12})$")
_MAX_MATCHES: Final = 5


def parse_job_id_prefix(term: str) -> str:
    """Return the hex digits of a search term that could be a job ID prefix.

    Returns ``""`` for any other term.
    """
    digits = _SHORT_ID_SUFFIX.sub("", strip_invisible(term)).lower().replace("-", "")
    is_id_prefix = MIN_ID_PREFIX_CHARS <= len(digits) < _ID_DIGITS and set(digits) <= set(
        "0123456789abcdef"
    )
    return digits if is_id_prefix else ""


def short_id_condition(term: str) -> Q | None:
    """Return the condition for the jobs whose ID ``term`` shortens, or ``None`` for other terms."""
    if not (digits := parse_job_id_prefix(term)):
        return None
    first = UUID(hex=digits.ljust(_ID_DIGITS, "0"))
    last = UUID(hex=digits.ljust(_ID_DIGITS, "f"))
    suffix = _SHORT_ID_SUFFIX.search(strip_invisible(term))
    has_suffix = Q(id__endswith=suffix[1].lower()) if suffix else Q()
    return Q(pk__gte=first, pk__lte=last) & has_suffix


def find_jobs_by_short_id(text: str) -> list[UUID] | None:
    """Return the first few jobs that have a short ID, or ``None`` if ``text`` is not one.

    The beginning of an ID is not enough, because that is only the time of the enqueue.
    """
    suffix = _SHORT_ID_SUFFIX.search(strip_invisible(text))
    condition = short_id_condition(text)
    if condition is None or suffix is None or not suffix[1]:
        return None
    jobs = Job.objects.using(get_config().database).filter(condition)
    return list(jobs.order_by("pk").values_list("pk", flat=True)[:_MAX_MATCHES])
