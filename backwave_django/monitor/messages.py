"""The grouping of error messages that differ only in details, such as an order's number.

Two messages count as the same if only their IDs, URLs, addresses and times differ. Status codes,
errnos, SQLSTATEs and the names of keys and columns keep them apart. Messages are sensitive.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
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
        | (?:^'|(?<={)'|(?i:column|attribute|argument|field|key|named?|constraint\ failed)\W{1,3})
            [a-z_.]*[a-z][A-Za-z_]+\d[A-Za-z_]*  # a name in code, such as address1
        | (?P<status>[45][0-5]\d|499) (?!\ ?(?:ms|s|seconds|bytes|rows|items)\b)  # of HTTP or SMTP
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
#: Letters of scripts that put no blanks between words: Thai, Lao, Burmese, Khmer and East Asian.
_UNSPACED: Final = re.compile(r"[\u0e00-\u109f\u1780-\u17ff\u2e80-\U0010ffff]")
#: A word that makes the next number an ID, as in "Shipment 404". Verbs and protocols do not.
_NOUN: Final = re.compile(
    r"""(?ix) \b(?! (?: \w{3,}ed | \w*(?:status|code|error|exception|response) | https? | smtp | api
        | said | says | got | gave | sent | returns | reply | with | was | is | an? | rc
        | server | upstream | gateway | proxy ) \b) [^\W\d]+ (?:\ |=) $"""
)
#: What else an ID needs: a verb after it, or "=" before it. In doubt a number is a status, because
#: one requeue would otherwise cover two causes.
_AFTER_ID: Final = re.compile(r" (?:is|was|has|had|does|did|could|cannot)\b|(?<==\d{3})")

#: The lines of a traceback with its exceptions, their messages and their notes.
_RAISED: Final = re.compile(
    r"(?m)^(?: *\| )?((?!Traceback \(most|The above exception|During handling of)[^\s|].*)$"
)


def raised_in(traceback: str | None) -> list[str]:
    """Return the lines of a traceback without its frames. The first one names the root cause."""
    return _RAISED.findall(traceback or "")


def _find_parts(text: str) -> Iterator[re.Match[str]]:
    """Find the codes and values in a message. Read them from ``text`` by their spans."""
    # Without blanks, a whole sentence would count as one word with a digit, and so as an ID.
    return _PARTS.finditer(_UNSPACED.sub("\N{OBJECT REPLACEMENT CHARACTER}", text))


def _replace_parts(text: str, replace: Callable[[str, re.Match[str]], str]) -> str:
    """Return a message in one line, with each part replaced by ``replace(text, part)``."""
    pieces, end = [], 0
    for part in _find_parts(text):
        pieces += [text[end : part.start()], replace(text, part)]
        end = part.end()
    return " ".join("".join([*pieces, text[end:]]).split())


def _fold_part(text: str, part: re.Match[str]) -> str:
    """Return a matched error code or name unchanged, and "…" for a value such as an ID."""
    start, end = part.span()
    is_id = part["status"] and _NOUN.search(text[:start][-40:]) and _AFTER_ID.match(text, end)
    return text[start:end] if part["code"] and not is_id else f"{part['noun'] or ''}…"


def fold(message: str | None) -> str:
    """Return a message in one line, with "…" for each part that differs from job to job."""
    return _replace_parts((message or "")[:MAX_READ], _fold_part)[:_MAX_FOLDED]


def sum_up(messages: Sequence[str | None]) -> str:
    """Merge similar error messages into one line. Where they differ, show up to three values."""
    texts = [(message or "")[:MAX_READ] for message in messages]
    found = (
        [text[slice(*part.span())] for part in _find_parts(text)] for text in dict.fromkeys(texts)
    )
    places = zip_longest(*found, fillvalue="")

    def show(text: str, part: re.Match[str]) -> str:
        values = sorted(set(next(places)))
        is_few = len(values) == 1 or len(values) <= min(_MAX_VALUES, len(texts) // 2)
        return " | ".join(values) if is_few else _fold_part(text, part)

    return _replace_parts(texts[0], show)


def code_of(folded: str) -> str:
    """Return the short hash that identifies a normalized error message in URLs and commands."""
    return blake2b(folded.encode(), digest_size=6).hexdigest()


def failed_attempts() -> QuerySet[Outcome]:
    """Return a subquery for the failed attempts of the outer query's job, newest first."""
    attempts = Outcome.objects.filter(job_id=OuterRef("pk"), run__lte=OuterRef("run"))
    return attempts.filter(kind__in=sorted(FAILING)).order_by("-run")


def last_error(column: str) -> Case:
    """Return an expression for a column of a job's last error, NULL unless that attempt failed."""
    last = Subquery(failed_attempts().values(column)[:1])
    return Case(When(fingerprint__isnull=False, then=last))


def commonest_first(job_ids: Sequence[UUID]) -> list[UUID]:
    """Return the job IDs, sorted so that jobs with the commonest error message come first."""
    jobs = Job.objects.using(get_config().database).annotate(text=last_error("message"))
    said: dict[UUID, tuple[str | None, str]] = {}
    for start in range(0, len(job_ids), bounds.MAX_BATCH):
        batch = jobs.filter(pk__in=job_ids[start : start + bounds.MAX_BATCH])
        for job_id, fingerprint, text in batch.values_list("pk", "fingerprint", "text"):
            said[job_id] = fingerprint, fold(text)
    counts = Counter(said.get(job_id) for job_id in job_ids)
    return sorted(job_ids, key=lambda job_id: -counts[said.get(job_id)])
