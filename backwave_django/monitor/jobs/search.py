"""The search for words in a job's arguments, output or error, and for an error message by its code.

The database finds the jobs that may match, and Python decides with the secrets masked. Every job
with a masked argument is read in every search, so that the time of a search reveals no secret.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection
from itertools import pairwise
from typing import Any, Final
from unicodedata import normalize

from django.db.models import Q, QuerySet, Subquery, TextField, Value
from django.db.models.functions import Concat, Left
from django.db.models.lookups import IsNull
from django.utils.translation import gettext as _

from backwave_django.core.errors import InvalidOption, UndecodablePayload
from backwave_django.core.texts import is_storable
from backwave_django.jobs.ids import as_id
from backwave_django.jobs.payload.codec import decode, decode_call
from backwave_django.jobs.payload.extended_types import MASK
from backwave_django.models import Job
from backwave_django.monitor.masks import kwargsrepr_of, mask_secrets, masked_names, may_be_masked
from backwave_django.monitor.messages import code_of, failed_attempts, fold, last_error, raised_in

MAX_CHARS: Final = 500
_MAX_NAMED: Final = 10
#: The database does not search a longer payload, because one statement would take too long.
_SHORT: Final = 4_000
#: Values that pages do not show as they are stored, and the undecoded body of a Celery message.
_ENCODED: Final = r'"\$(timedelta|bytes|int|event)":|\\"body\\"'
#: The mark with which the list ends arguments that it has cut off.
_CUT: Final = "…"
#: The labels under which a job's page shows positional and named arguments.
_LABEL: Final = re.compile(r'"(?:kw)?args":')
_QUOTE: Final = r"""(?:\\?["'])"""
_BLANK: Final = r"(?:\s|\\[nrt])"
#: Between a name and its value. The list writes ``a="b"``, and JSON ``"a": "b"``.
_IS: Final = rf"{_QUOTE}?\s?[=:]\s?{_QUOTE}?"

#: A word of a search. Blanks in quotes, in a list and between a name and its value do not end it.
_TERM: Final = re.compile(r"""(?:(?:"[^"]*"|(?<!\w)'[^']*')(?::\s)?|\[[^\]]*\]|\s=\s|\S)+""")
#: A character of an identifier. East Asian scripts are left out, because they use no blanks.
_CHAR: Final = r"[^\W\u2e80-\U0010ffff]"
#: The edges of an identifier. Actions select jobs by a search, so ``ORD-41`` must not find
#: ``ORD-41b`` or ``X-ORD-41``. JSON's line breaks are edges too, and so is the end of a date.
_START: Final = rf"(?:(?<!{_CHAR})(?<!{_CHAR}-)(?<!\d\.)|(?<=\\[nrt]))"
_END: Final = rf"(?:(?!-?{_CHAR}|\.\d)|(?=T\d\d:))"
#: The start of a mail address. In JSON, the ``n`` of a line break is no part of it.
_ADDRESS_START: Final = rf"(?:(?<!{_CHAR})(?<![.+-])(?!(?<=[^\\]\\)[nrt])|(?<=\\[nrt]))"
_DIGITS_IN_TIME: Final = 2
#: The start of a UUID or a hash, which people search for by its first characters.
_LONG_ID: Final = r"(?=[0-9a-f]{8}(?:-[0-9a-f]{4}-[0-9a-f-]{22}|[0-9a-f]{16}))"
#: The differences that a search ignores: kinds of quotes, blanks and separators.
_LOOSE: Final = {
    rf"{_QUOTE}?,\s*{_QUOTE}?": rf"{_QUOTE}?,\s*{_QUOTE}?",
    _IS: _IS,
    _QUOTE: _QUOTE,
    r"(?<=[\[{])\s+|\s+(?=[\]}])": f"{_BLANK}*",
    r"\s+": f"{_BLANK}+",
}


class Sieve:
    """A filter that finds jobs by a search text, by an error message, or by both.

    A job passes if it has all words of ``text``, or matches the condition ``named``. ``message`` is
    the hash of an error message (``code_of``). Raises ``InvalidOption`` for impossible values.

    ``skipped`` collects the names of the masked arguments of the jobs that did not pass.
    """

    def __init__(self, *, text: str, message: str, named: Q | None) -> None:
        if len(text) > MAX_CHARS or not is_storable(text):
            raise InvalidOption("search", "...", f"use a text of up to {MAX_CHARS} characters")
        if message and not re.fullmatch("[0-9a-f]{12}", message):
            raise InvalidOption("message", message, "use a code that backwave_failures prints")
        self.skipped: set[str] = set()
        # A line that was copied from a page may have masks, and "…" for arguments without a name.
        text = text.removeprefix(f"{_CUT}, ").replace(f'"{MASK}"', '""')
        self._text, self._message, self._named = text, message, named
        self._copied = _compile_copied(text)
        terms = [_unquoted(term.rstrip(",")) for term in _TERM.findall(text) if term.strip(",")]
        self._phrase, self._terms = _compile(text), [_compile(term) for term in terms or [text]]
        self._pairs = [
            _compile_pair(word, number)
            for word, number in pairwise(terms)
            if number.isdecimal() and not re.search(r"[\d=]", word)
        ]

    def candidates(self, jobs: QuerySet[Job]) -> QuerySet[Job]:
        """Narrow ``jobs`` in SQL to possible matches, annotated for the check in ``accepts``."""
        jobs = jobs.annotate(said=last_error("message"))
        if self._message:
            jobs = jobs.filter(fingerprint__isnull=False)
        if not self._text:
            return jobs
        whole = Concat("error_class", Value(": "), "message", "traceback", output_field=TextField())
        # JSON stores these words as they are. Each may be in the job's values or in its error.
        words = sorted(re.split(r"""[\s"'\\=:,@…{}[\]\x00-\x1f]+""", self._text), key=len)[-3:]
        has_words = Q()
        for pattern in map(_in_any_case, words):
            errors = failed_attempts().alias(whole=whole).filter(whole__regex=pattern)
            has_error = IsNull(Subquery(errors.values("pk")[:1]), rhs=False)
            has_words &= Q(both__regex=pattern) | (Q(fingerprint__isnull=False) & Q(has_error))
        jobs = jobs.annotate(
            raised=last_error("error_class"),
            traced=last_error("traceback"),
            start=Left("payload", _SHORT + 1),
            returned=Left("output", _SHORT + 1),
            is_named=self._named or Value(value=False),
        ).alias(both=Concat("start", "returned", output_field=TextField()))
        is_long = ~Q(start=Left("payload", _SHORT))
        is_long |= Q(output__isnull=False) & ~Q(returned=Left("output", _SHORT))
        is_opaque = Q(both__regex=f"(?i){may_be_masked()}|{_ENCODED}")
        return jobs.filter(is_long | is_opaque | has_words | (self._named or Q()))

    def accepts(self, job: Any) -> bool:
        """Return whether a job that the SQL filter (``candidates``) found really matches."""
        if self._message and code_of(fold(job.said)) != self._message:
            return False
        if not self._text or job.is_named:
            return True
        error = ": ".join(filter(None, (job.raised, job.said)))
        payload, output = _whole(job, "payload", job.start), _whole(job, "output", job.returned)
        return self.finds_in(payload, error, *raised_in(job.traced), output=output)

    def finds_in(self, payload: str | None, *errors: str, output: str | None = None) -> bool:
        """Return whether the stored ``payload`` and ``output``, or ``errors``, have the text."""
        arguments, masked = _arguments(payload, has_labels=bool(_LABEL.search(self._text)))
        result, masked_in_result = _result(output)
        texts = [*errors, arguments, result]

        def has(pattern: re.Pattern[str]) -> bool:
            return any(map(pattern.search, texts))

        is_other = (has(with_any) and not has(with_own) for with_any, with_own in self._pairs)
        if has(self._phrase) or has(self._copied):
            return True
        if all(map(has, self._terms)) and not any(is_other):
            return True
        self.skipped.update(masked, masked_in_result)
        return False


def skipped_text(names: Collection[str]) -> str:
    """Return the note on the masked arguments that a search has skipped, or ``""`` for none."""
    listed = ", ".join(sorted(names)[:_MAX_NAMED]) + (", …" if len(names) > _MAX_NAMED else "")
    return _("Masked arguments were not searched: %(names)s.") % {"names": listed} if names else ""


def _unquoted(text: str) -> str:
    return re.sub(r"""(?s)^(["'])(.+)\1$""", r"\2", text)


def _forms(text: str) -> set[str]:
    """Return the spellings of a text that jobs may have. Celery stores a UUID without hyphens."""
    return {text, normalize("NFC", text), normalize("NFD", text), getattr(as_id(text), "hex", text)}


def _in_any_case(word: str) -> str:
    """Return a case-insensitive pattern for a word, even on databases that fold only ASCII."""

    def cases(char: str) -> str:
        return re.escape(char) if char.isascii() else f"({char}|{char.lower()}|{char.upper()})"

    return "(?i)" + "|".join("".join(map(cases, form[:50])) for form in sorted(_forms(word)))


def _compile(text: str) -> re.Pattern[str]:
    escaped = {json.dumps(form, ensure_ascii=False)[1:-1] for form in _forms(text)}
    return re.compile("|".join(map(_pattern, _forms(text) | escaped)), re.I)


def _compile_copied(text: str) -> re.Pattern[str]:
    """Return the regex for a text that was copied from a page's arguments.

    It matches a whole string or a whole line of one, whatever operators of the search that has, and
    the start of arguments that the list has cut off.
    """
    forms = {text, json.dumps(text, ensure_ascii=False)[1:-1]}
    found = [rf'(?:"|\\n){_BLANK}*{re.escape(form)}{_BLANK}*(?:"|\\n)' for form in forms]
    if text.endswith(_CUT) and "=" in text:
        found.append(_START + _loose(text.rstrip(f'{_CUT}*,"\\ ')))
    return re.compile("|".join(found), re.I)


def _compile_pair(word: str, number: str) -> tuple[re.Pattern[str], re.Pattern[str]]:
    """Return two regexes: ``word`` followed by any number, and ``word`` followed by ``number``.

    With them, a search for ``order 41`` does not find the job that has order 7 and amount 41.
    """
    name = rf"{_loose(word)}(?:\w*(?:{_QUOTE}:\s?|\s?=\s?|\s#?){_QUOTE}?|(?<!\w))"
    return re.compile(rf"{name}[\w-]*\d", re.I), re.compile(name + _pattern(number), re.I)


def _loose(text: str) -> str:
    def loosen(part: re.Match[str]) -> str:
        return [*_LOOSE.values()][part.lastindex - 1] if part.lastindex else re.escape(part[0])

    return re.sub("".join(f"({each})|" for each in _LOOSE) + ".", loosen, text)


def _pattern(text: str) -> str:
    """Return the regex that finds a search term in a job's JSON arguments or in its error."""
    if argument := re.fullmatch(r"(?s)(\w+)\s?=\s?(.+)", text):
        name, value = argument[1], _unquoted(argument[2])
        end = r"(?![\w@]|[-.]\w)" if value[-1].isalnum() else ""
        whole = rf"{_QUOTE}{_loose(value)}{_QUOTE}(?!\w)|{_loose(value)}{end}"
        in_list = r"(?:\[(?:[^\]]*?,\s*)?)?"
        return rf"{_START}{name}{_QUOTE}?\s?[=:]\s?{in_list}(?:{whole}|{_QUOTE}?{_id_start(value)})"
    if text.isdecimal():  # 41 finds the number of INV-0041, but no part of a time or a price.
        whole = rf"(?:[^\W\d]|-)*0*{text}{_END}"
        if len(text) <= _DIGITS_IN_TIME:
            whole = rf"(?<!\d:){whole}(?!:\d)"
        return f"{_START}(?:{whole}|{_id_start(text)})"
    if re.fullmatch(r"[\w.+-]+@[\w-]+\.[\w.-]+", text):
        address = re.escape(text).replace("@", "(?:@|%40)")
        return rf"{_ADDRESS_START}{address}(?!{_CHAR}|-|\.{_CHAR})"
    start = _START if re.match(r"(?=\w)\S*\d", text) else ""
    end = _END if re.search(r"\d\S*(?<=\w)$", text) else ""
    return f"{start}(?:{_loose(text)}{end}|{_id_start(text)})"


def _id_start(text: str) -> str:
    """Return a regex for UUIDs and hashes that start with ``text``, if ``text`` is hexadecimal."""
    return _LONG_ID + text if re.fullmatch(r"(?i)[0-9a-f]{8}[0-9a-f-]*", text) else "(?!)"


def _whole(job: Any, column: str, start: str | None) -> str | None:
    """Return a column of a job, of which the search's statement has read the ``start``."""
    if start is None or len(start) <= _SHORT:
        return start
    rows = Job.objects.using(job._state.db).filter(pk=job.pk)  # noqa: SLF001 - documented
    return rows.values_list(column, flat=True).first()


def _arguments(payload: str | None, *, has_labels: bool) -> tuple[str, set[str]]:
    """Return the arguments as JSON without the values of secrets, and the names of those.

    Only a text from a job's page gets ``has_labels``, or the word "args" would match most jobs.
    """
    try:
        args, kwargs = decode_call(payload)
    except UndecodablePayload:
        return "", set()
    if not (args or kwargs):
        return kwargsrepr_of(decode(payload)) or "", set()
    if args and has_labels:
        return _without_secrets({"args": args, "kwargs": kwargs})
    return _without_secrets(*(part for part in (args, kwargs) if part))


def _result(output: str | None) -> tuple[str, set[str]]:
    """Return an output as JSON without the values of secrets, and the names of those."""
    try:
        value = None if output is None else decode(output)
    except UndecodablePayload:
        value = None
    return ("", set()) if value is None else _without_secrets(value)


def _without_secrets(*values: object) -> tuple[str, set[str]]:
    shown = json.dumps(list(map(mask_secrets, values)), ensure_ascii=False, default=str)[1:-1]
    return shown.replace(f'"{MASK}"', '""'), {
        name for value in values for name in masked_names(value)
    }
