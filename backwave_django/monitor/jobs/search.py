"""The conditions that SQL cannot decide: a text in the arguments or the error, and a message.

The database finds the jobs that may match, and Python decides with the secrets masked. A job with a
masked argument is read whatever the text is, so that the time of a search reveals no secret either.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final
from unicodedata import normalize

from django.db.models import Q, QuerySet, Subquery, TextField, Value
from django.db.models.functions import Concat, Left
from django.db.models.lookups import IsNull

from backwave_django.core.errors import InvalidOption, UndecodablePayload
from backwave_django.core.texts import is_storable
from backwave_django.jobs.ids import as_id
from backwave_django.jobs.payload.codec import decode, decode_call
from backwave_django.jobs.payload.extended_types import MASK
from backwave_django.models import Job
from backwave_django.monitor.masks import SECRET_NAMES, kwargsrepr_of, mask_secrets
from backwave_django.monitor.messages import code_of, failed_attempts, fold, last_error, raised_in

MAX_CHARS: Final = 500
#: The database does not search a longer payload, because one statement would take too long.
_SHORT: Final = 4_000
#: A masked argument, or the undecoded body of a Celery message.
_MASKED: Final = rf'(?i)({SECRET_NAMES})[^"\\]*":|\\"body\\"'
_QUOTE: Final = r"""(?:\\?["'])"""
#: Between a name and its value. The list writes ``a="b"``, and JSON ``"a": "b"``.
_IS: Final = rf"{_QUOTE}?\s?[=:]\s?{_QUOTE}?"

#: What may not stand before and after each kind of text. Actions select jobs by a search, so
#: ``ORD-41`` must not find ``ORD-410``, nor ``ann@example.com`` find ``joann@example.com``.
_EDGES: Final = {
    r"(?i)(?=.*[a-f])[0-9a-f]{8}[0-9a-f-]*": ("", ""),  # the start of an ID
    r"[\w.+-]+@[\w-]+\.[\w.-]+": (r"(?<![\w.+-])", r"(?![\w-]|\.\w)"),
    r"(?s)\w+\s?=.*\w": (r"(?<!\w)", r"(?![\w@]|[-.]\w)"),
    r"(?s).*": (r"(?:(?<!\d)|(?!\d))", r"(?:(?<!\d)|(?![-.]?\d))"),
}
#: A UUID or a hash, in which any short number may occur by chance.
_RANDOM: Final = re.compile(r"(?i)\b[0-9a-f]{8}-[0-9a-f-]{27}\b|\b(?=\d*[a-f])[0-9a-f]{12,}\b")
#: What a search treats alike: the kinds of quotes, of blanks, and of separators between arguments.
_LOOSE: Final = {
    rf"{_QUOTE}?,\s*{_QUOTE}?": rf"{_QUOTE}?,\s*{_QUOTE}?",
    _IS: _IS,
    _QUOTE: _QUOTE,
    r"\s+": r"(?:\s|\\[nrt])+",
}


class Sieve:
    """Jobs that have ``text`` or are ``named``, and whose message has the code ``message``.

    Raises ``InvalidOption`` for a text or a code that no job can have.
    """

    def __init__(self, *, text: str, message: str, named: Q | None) -> None:
        if len(text) > MAX_CHARS or not is_storable(text):
            raise InvalidOption("search", "...", f"use a text of up to {MAX_CHARS} characters")
        if message and not re.fullmatch("[0-9a-f]{12}", message):
            raise InvalidOption("message", message, "use a code that backwave_failures prints")
        self._message, self._named, self._is_number = message, named, text.isdecimal()
        # Celery stores a UUID without hyphens.
        forms = {normalize("NFC", text), normalize("NFD", text), getattr(as_id(text), "hex", text)}
        self._forms = sorted({text, *forms} - {""})
        escaped = (json.dumps(form, ensure_ascii=False)[1:-1] for form in self._forms)
        self._pattern = re.compile("|".join(map(_pattern, {*self._forms, *escaped})), re.I)

    def candidates(self, jobs: QuerySet[Job]) -> QuerySet[Job]:
        """Return the jobs that may match, with the values that ``accepts`` reads."""
        jobs = jobs.annotate(said=last_error("message"))
        if self._message:
            jobs = jobs.filter(fingerprint__isnull=False)
        if not self._forms:
            return jobs
        whole = Concat("error_class", Value(": "), "message", "traceback", output_field=TextField())
        errors = failed_attempts().alias(whole=whole).filter(self._may_have("whole"))
        has_error = IsNull(Subquery(errors.values("pk")[:1]), rhs=False)
        jobs = jobs.annotate(
            raised=last_error("error_class"),
            traced=last_error("traceback"),
            start=Left("payload", _SHORT + 1),
            is_named=self._named or Value(value=False),
        )
        is_long = ~Q(start=Left("payload", _SHORT))
        in_payload = is_long | Q(start__regex=_MASKED) | self._may_have("start")
        in_error = Q(fingerprint__isnull=False) & Q(has_error)
        return jobs.filter(in_payload | in_error | (self._named or Q()))

    def accepts(self, job: Any) -> bool:
        """Return whether one of the candidates matches."""
        if self._message and code_of(fold(job.said)) != self._message:
            return False
        if not self._forms or job.is_named:
            return True
        error = ": ".join(filter(None, (job.raised, job.said)))
        return any(map(self._has, [error, *raised_in(job.traced), _arguments(job)]))

    def _has(self, text: str) -> bool:
        return bool(self._pattern.search(_RANDOM.sub("…", text) if self._is_number else text))

    def _may_have(self, column: str) -> Q:
        """Match texts with the longest words of a form, which JSON stores as they are."""
        either = Q()
        for form in self._forms:
            words = sorted(re.split(r"""[\s"'\\=:,\x00-\x1f]+""", form), key=len)[-3:]
            either |= Q(*((f"{column}__regex", _in_any_case(word[:50])) for word in words))
        return either


def _in_any_case(word: str) -> str:
    """Return a pattern for every database. Some know the cases only of ASCII letters."""
    return "(?i)" + "".join(
        re.escape(char) if char.isascii() else f"({char}|{char.lower()}|{char.upper()})"
        for char in word
    )


def _pattern(text: str) -> str:
    """Return the pattern that finds a text in JSON or in an error."""
    if (
        text.isdecimal()
    ):  # Without this, the status 503 would find order 15034, or a price of 5.503.
        return rf"(?<!\d)(?<!\d[.:])0*{text}(?![.:]?\d)"

    def loosen(part: re.Match[str]) -> str:
        return [*_LOOSE.values()][part.lastindex - 1] if part.lastindex else re.escape(part[0])

    before, after = next(edges for kind, edges in _EDGES.items() if re.fullmatch(kind, text))
    return before + re.sub("".join(f"({each})|" for each in _LOOSE) + ".", loosen, text) + after


def _arguments(job: Any) -> str:
    """Return the arguments that the job's page shows, as JSON without the masks."""
    payload = job.start
    if len(payload) > _SHORT:
        rows = Job.objects.using(job._state.db).filter(pk=job.pk)  # noqa: SLF001 - documented
        payload = rows.values_list("payload", flat=True).first()
    try:
        shown = [mask_secrets(part) for part in decode_call(payload) if part]
    except UndecodablePayload:
        return ""
    if not shown:
        return kwargsrepr_of(decode(payload)) or ""
    return json.dumps(shown, ensure_ascii=False, default=str)[1:-1].replace(MASK, "")
