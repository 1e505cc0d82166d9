"""Error messages: which ones say the same, and which of them is the commonest.

Two messages say the same if they differ only in IDs, URLs, addresses and times. Status codes,
errnos and SQLSTATEs keep them apart. Messages are sensitive.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from hashlib import blake2b
from itertools import zip_longest
from typing import Final
from uuid import UUID

from django.db.models import Case, OuterRef, QuerySet, Subquery, When

from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.core.lifecycle.outcomes import FAILING
from backwave_django.models import Job, Outcome

#: The characters of a message that are compared, before and after its variable parts are left out.
MAX_READ: Final = 1_000
_MAX_FOLDED: Final = 400
_MAX_VALUES: Final = 3
_PARTS: Final = re.compile(
    r"""(?<!\w)(?:
    (?P<code>
      (?: (?i:errno|winerror|sqlstate|pgcode|status|status_code|code|error|signal|http/[\d.]+|ora)
            \W{1,4} \d[\dA-Z]{0,6}
        | (?i:http)_?\d{3}
        | ^\('?\d[\dA-Z]{2,4}(?='?,)  # as the drivers of databases begin
        | \d\d[A-Z]\d\d
        | (?:[45][0-5]\d|499) (?!\ ?(?:ms|s|seconds|bytes|rows|items)\b)  # of HTTP or SMTP
      ) (?!\w|[-./:@]\w))
    | (?P<noun>(?:(?i:\w*_id|id|pk|order|invoice|user|customer|account|payment|product|item|row
        |record|line|job|task|number|object|column|char)[\ =:'"(]{1,3}|\#)) \d+ (?![-.:@+]?\w)
    | (?:\w+:/)?/[^\s'"<>)]+
    | (?<==)\([^)]*\)  # the value of a key in PostgreSQL
    | (?<![-.+])[-\w.+]+ (?:@[-\w.]+|\.(?:com|net|org|io|dev|app|example|test|de|uk)\b)
    | (?<=host=')[^']+
    | (?:Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)[a-z]*(?=\.?\ \d) | [AP]M\b
    | [a-z]{2,5}_(?=\w*[A-Z])\w{8,}
    | (?:Mon|Tue|Wed|Thu|Fri|Sat|Sun),
    | (?<!\w-)(?:[^\W\d]|-(?=\w))* \d (?:[-.:+]{0,2}\w)*
    )""",
    re.VERBOSE,
)

#: The lines of a traceback with its exceptions, their messages and their notes.
_RAISED: Final = re.compile(
    r"(?m)^(?: *\| )?((?!Traceback \(most|The above exception|During handling of)[^\s|].*)$"
)


def raised_in(traceback: str | None) -> list[str]:
    """Return the lines of a traceback without its frames. The first one names the root cause."""
    return _RAISED.findall(traceback or "")


def fold(message: str | None) -> str:
    """Return a message in one line, with "…" for each part that differs from job to job."""
    text = _PARTS.sub(
        lambda part: part["code"] or f"{part['noun'] or ''}…", (message or "")[:MAX_READ]
    )
    return " ".join(text.split())[:_MAX_FOLDED]


def sum_up(messages: Sequence[str | None]) -> str:
    """Return one line for messages that say the same. A part with few values keeps them all."""
    texts = [(message or "")[:MAX_READ] for message in messages]
    found = ([part[0] for part in _PARTS.finditer(text)] for text in dict.fromkeys(texts))
    places = zip_longest(*found, fillvalue="")

    def show(part: re.Match[str]) -> str:
        values = sorted(set(next(places)))
        is_few = len(values) == 1 or len(values) <= min(_MAX_VALUES, len(texts) // 2)
        return " | ".join(values) if is_few else part["code"] or f"{part['noun'] or ''}…"

    return " ".join(_PARTS.sub(show, texts[0]).split())


def code_of(folded: str) -> str:
    """Return the code that stands for a folded message in URLs and commands."""
    return blake2b(folded.encode(), digest_size=6).hexdigest()


def failed_attempts() -> QuerySet[Outcome]:
    """Return the failed attempts of the job in an outer query, the last one first."""
    attempts = Outcome.objects.filter(job_id=OuterRef("pk"), run__lte=OuterRef("run"))
    return attempts.filter(kind__in=sorted(FAILING)).order_by("-run")


def last_error(column: str) -> Case:
    """Return a column of a job's last error. It is NULL unless the job's last attempt failed."""
    last = Subquery(failed_attempts().values(column)[:1])
    return Case(When(fingerprint__isnull=False, then=last))


def commonest_first(job_ids: Sequence[UUID]) -> list[UUID]:
    """Return the jobs in the order of how many of them have failed with the same message."""
    jobs = Job.objects.using(get_config().database).annotate(text=last_error("message"))
    said: dict[UUID, tuple[str | None, str]] = {}
    for start in range(0, len(job_ids), bounds.MAX_BATCH):
        batch = jobs.filter(pk__in=job_ids[start : start + bounds.MAX_BATCH])
        for job_id, fingerprint, text in batch.values_list("pk", "fingerprint", "text"):
            said[job_id] = fingerprint, fold(text)
    counts = Counter(said.get(job_id) for job_id in job_ids)
    return sorted(job_ids, key=lambda job_id: -counts[said.get(job_id)])
