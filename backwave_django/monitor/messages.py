"""The grouping of error messages that differ only in details, such as an order's number.

Two messages count as the same if only their IDs, URLs, addresses and times differ. Status codes,
errnos, SQLSTATEs and the names of keys and columns keep them apart. Messages are sensitive.

A *code* is a piece of a message that must be equal, such as an HTTP status. A *value* is a piece
that may differ, such as an ID.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache
from hashlib import blake2b
from itertools import zip_longest
from typing import Final, NamedTuple
from uuid import UUID

from django.db.models import Case, F, OuterRef, Q, QuerySet, Subquery, When

from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.core.lifecycle.outcomes import FAILURE_KINDS
from backwave_django.jobs.masking.quotes import JobSecrets
from backwave_django.jobs.masking.text import mask_text
from backwave_django.jobs.masking.values import (
    build_masked_json_regex,
    list_job_names_with_unnamed_secrets,
)
from backwave_django.models import Job, Outcome
from backwave_django.monitor.error_texts import ErrorText, mask_error_texts

#: The characters of a message that are compared, before and after its variable parts are left out.
_MAX_COMPARED_CHARS: Final = 1_000
_MAX_NORMALIZED_LENGTH: Final = 400
_MAX_DISTINCT_VALUES_SHOWN: Final = 3
#: Matches one code, in the group ``code``, or one value. In this order, the values are: a number
#: after a noun, a URL or path, a key in a PostgreSQL error, an email address or domain, a mask, a
#: host, a month or AM/PM, a prefixed ID such as ``cus_Ab12Cd34``, a weekday, and any other word
#: with a digit.
_CODE_OR_VALUE_PATTERN: Final = re.compile(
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
    | \*{8}  # a mask
    | (?<=host=')[^']+
    | (?:Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)[a-z]*(?=\.?\ \d) | [AP]M\b
    | [a-z]{2,5}_(?=\w*[A-Z])\w{8,}
    | (?:Mon|Tue|Wed|Thu|Fri|Sat|Sun),
    | (?<!\w-)(?:[^\W\d]|-(?=\w))* \d (?:[-.:+]{0,2}\w)*
    )""",
    re.VERBOSE,
)
#: Letters of scripts that put no spaces between words: Thai, Lao, Burmese, Khmer and East Asian.
_UNSPACED_SCRIPT_LETTER: Final = re.compile(r"[\u0e00-\u109f\u1780-\u17ff\u2e80-\U0010ffff]")
#: A word that makes the next number an ID, as in "Shipment 404". Verbs and protocols do not.
_NOUN_BEFORE_ID_PATTERN: Final = re.compile(
    r"""(?ix) \b(?! (?: \w{3,}ed | \w*(?:status|code|error|exception|response) | https? | smtp | api
        | said | says | got | gave | sent | returns | reply | with | was | is | an? | rc
        | server | upstream | gateway | proxy ) \b) [^\W\d]+ (?:\ |=) $"""
)
#: What else an ID needs: a verb after it, or "=" before it. In doubt a number is a status, because
#: one requeue would otherwise cover two causes.
_ID_CONTEXT_PATTERN: Final = re.compile(r" (?:is|was|has|had|does|did|could|cannot)\b|(?<==\d{3})")

#: The lines of a traceback with its exceptions, their messages and their notes.
_EXCEPTION_LINE_PATTERN: Final = re.compile(
    r"(?m)^(?: *\| )?((?!Traceback \(most|The above exception|During handling of)[^\s|].*)$"
)


def extract_exception_lines(traceback: str | None) -> list[str]:
    """Return the exception lines of a traceback, without its frames.

    The first line names the root cause.
    """
    return _EXCEPTION_LINE_PATTERN.findall(traceback or "")


def _find_error_codes_and_values(text: str) -> Iterator[re.Match[str]]:
    """Find the error codes and variable values in a message.

    The matches are made on a modified copy, so read them from ``text`` by their spans.
    """
    # Without spaces, a whole sentence would count as one word with a digit, and so as an ID.
    return _CODE_OR_VALUE_PATTERN.finditer(
        _UNSPACED_SCRIPT_LETTER.sub("\N{OBJECT REPLACEMENT CHARACTER}", text)
    )


def _replace_codes_and_values(text: str, replace: Callable[[str, re.Match[str]], str]) -> str:
    """Return a message on one line, with its codes and values replaced.

    Each one is replaced by the result of ``replace(text, match)``.
    """
    pieces = []
    end = 0
    for match in _find_error_codes_and_values(text):
        pieces += [text[end : match.start()], replace(text, match)]
        end = match.end()
    return " ".join("".join([*pieces, text[end:]]).split())


def _replace_value_with_ellipsis(text: str, match: re.Match[str]) -> str:
    """Return a matched error code or name unchanged, and "…" for a value such as an ID."""
    start, end = match.span()
    # A number that looks like an HTTP status is an ID after all in "Shipment 404 was lost".
    is_id = (
        match["status"]
        and _NOUN_BEFORE_ID_PATTERN.search(text[:start][-40:])
        and _ID_CONTEXT_PATTERN.match(text, end)
    )
    return text[start:end] if match["code"] and not is_id else f"{match['noun'] or ''}…"


def _mask_start_of_message(message: str | None) -> str:
    """Return the start of a message with its secrets masked, so that no code depends on them."""
    return mask_text((message or "")[:_MAX_COMPARED_CHARS])


def normalize_error_message(message: str | None) -> str:
    """Normalize an error message, so that similar messages become equal.

    The result is one line, with "…" for each value that differs from job to job.
    """
    return _split_message(message)[0]


def _split_message(message: str | None) -> tuple[str, list[str]]:
    """Return a message in its normalized form, and its codes and values."""
    values = []

    def replace(text: str, match: re.Match[str]) -> str:
        values.append(text[match.start() : match.end()])
        return _replace_value_with_ellipsis(text, match)

    line = _replace_codes_and_values(_mask_start_of_message(message), replace)
    return line[:_MAX_NORMALIZED_LENGTH], values


def merge_error_messages(messages: Sequence[str | None], *, total: int = 0) -> str:
    """Merge similar error messages into one line.

    Where they differ, the line shows up to three of the values, as in "order 7 | 9 not found", or
    else "…". ``messages`` may be a sample, and ``total`` is then the number of all messages.
    """
    texts = list(map(_mask_start_of_message, messages))
    values_per_message = (
        [text[slice(*match.span())] for match in _find_error_codes_and_values(text)]
        for text in dict.fromkeys(texts)
    )
    values_per_position = zip_longest(*values_per_message, fillvalue="")

    # List the values only if they recur, so that there are at most half as many as messages.
    max_values = min(_MAX_DISTINCT_VALUES_SHOWN, max(total, len(texts)) // 2)

    def format_values(text: str, match: re.Match[str]) -> str:
        # This is called for each match in the first message, and so once for each position.
        values = sorted(set(next(values_per_position)))
        is_few = len(values) == 1 or len(values) <= max_values
        return " | ".join(values) if is_few else _replace_value_with_ellipsis(text, match)

    return _replace_codes_and_values(texts[0], format_values)


def hash_error_message(normalized_message: str) -> str:
    """Return the short hash that identifies a normalized error message in URLs and commands."""
    return blake2b(normalized_message.encode(), digest_size=6).hexdigest()


def failed_attempts_subquery() -> QuerySet[Outcome]:
    """Return a subquery for the failed attempts of the outer query's job, newest first."""
    attempts = Outcome.objects.filter(job_id=OuterRef("pk"), run__lte=OuterRef("run"))
    return attempts.filter(
        Q(kind__in=sorted(FAILURE_KINDS)) | Q(fingerprint__isnull=False)
    ).order_by("-run")


def last_error_expression(column: str) -> Case:
    """Return an expression for one column of a job's last error.

    It is NULL unless the job's last attempt failed.
    """
    last = Subquery(failed_attempts_subquery().values(column)[:1])
    return Case(When(fingerprint__isnull=False, then=last))


def _may_have_secrets() -> Q:
    return Q(payload__regex=f"(?i){build_masked_json_regex()}") | Q(
        wire_name__in=list_job_names_with_unnamed_secrets()
    )


def secret_payload_expression() -> Case:
    """Return an expression for a job's payload, or NULL if its last error can quote no secret."""
    return Case(When(Q(fingerprint__isnull=False) & _may_have_secrets(), then=F("payload")))


def mask_quoted_secrets(error: str | None, *, wire_name: str, payload: str | None) -> str:
    """Return a stored error without the secrets in its job's ``payload``.

    Pass the whole error, because a part of a secret is not recognized.
    """
    return JobSecrets(wire_name, payload).mask_quotes(error) if error and payload else error or ""


class SimilarErrors(NamedTuple):
    """The jobs whose messages are similar, and one masked line for all of them."""

    job_ids: list[UUID]
    text: str


def group_similar_errors(
    messages: Mapping[UUID, tuple[str, ErrorText]],
) -> dict[tuple[str, str], SimilarErrors]:
    """Group jobs, given with their failures and stored messages, by failure and normalized message.

    To mask a message, its job's payload must be read. So only the messages that make up a group's
    line are masked, unless that reveals a secret in the words by which the group was formed.
    """
    masked: dict[UUID, str] = {}

    def mask(job_ids: Iterable[UUID]) -> None:
        unread = (messages[job_id][1] for job_id in job_ids if job_id not in masked)
        texts = mask_error_texts(error for error in unread if error.text)
        masked.update({error.job_id: text for error, text in texts.items()})

    def masked_key(job_id: UUID) -> tuple[str, str]:
        return messages[job_id][0], normalize_error_message(masked.get(job_id))

    unmasked_groups, representatives = _group_unmasked_errors(messages)
    mask(representatives)
    # Keep the groups whose masked messages still belong to them. Mask and regroup all other jobs.
    groups = {
        key: job_ids
        for key, job_ids in unmasked_groups.items()
        if {masked_key(job_id) for job_id in job_ids if job_id in masked} == {key}
    }
    others = [job_id for key, ids in unmasked_groups.items() if key not in groups for job_id in ids]
    mask(others)
    for job_id in others:
        groups.setdefault(masked_key(job_id), []).append(job_id)

    def merge(job_ids: list[UUID]) -> str:
        texts = [masked[job_id] for job_id in job_ids if job_id in masked]
        return merge_error_messages(texts or [""], total=len(job_ids))

    return {key: SimilarErrors(job_ids, merge(job_ids)) for key, job_ids in groups.items()}


def _group_unmasked_errors(
    messages: Mapping[UUID, tuple[str, ErrorText]],
) -> tuple[dict[tuple[str, str], list[UUID]], set[UUID]]:
    """Return the groups, and a few jobs of each whose messages merge into the same line as all."""
    groups: defaultdict[tuple[str, str], list[UUID]] = defaultdict(list)
    values_by_position: defaultdict[tuple[str, str, int], set[str]] = defaultdict(set)
    representatives = set()
    split = cache(_split_message)
    for job_id, (failure, message) in messages.items():
        normalized, values = split(message.text)
        groups[failure, normalized].append(job_id)
        for position, value in enumerate(values):
            seen = values_by_position[failure, normalized, position]
            # A merged line depends only on the distinct values at each position. One more than it
            # can show is enough to prove that there are too many.
            if len(seen) <= _MAX_DISTINCT_VALUES_SHOWN and value not in seen:
                seen.add(value)
                representatives.add(job_id)
    return groups, representatives | {job_ids[0] for job_ids in groups.values()}


def sort_by_error_frequency(job_ids: Sequence[UUID]) -> list[UUID]:
    """Return the job IDs, sorted so that jobs with the commonest error message come first.

    A trial requeue takes its few jobs from the front.
    """
    jobs = Job.objects.using(get_config().database).annotate(
        text=last_error_expression("message"), secret_payload=secret_payload_expression()
    )
    error_by_job: dict[UUID, tuple[str | None, str]] = {}
    for start in range(0, len(job_ids), bounds.MAX_BATCH):
        batch = jobs.filter(pk__in=job_ids[start : start + bounds.MAX_BATCH])
        rows = batch.values_list("pk", "fingerprint", "text", "wire_name", "secret_payload")
        for job_id, fingerprint, text, wire_name, payload in rows:
            masked = mask_quoted_secrets(text, wire_name=wire_name, payload=payload)
            error_by_job[job_id] = fingerprint, normalize_error_message(masked)
    counts = Counter(error_by_job.get(job_id) for job_id in job_ids)
    return sorted(job_ids, key=lambda job_id: -counts[error_by_job.get(job_id)])
