"""Searching jobs by words in their arguments, output or error, and by the hash of an error message.

The database finds the jobs that may match, and Python decides with the secrets masked. Every job
with a masked argument is read in every search, so that the time of a search reveals no secret.
"""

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

from backwave_django.core.celery_names import CELERY_JOB_PREFIX
from backwave_django.core.errors import InvalidOption, UndecodablePayload
from backwave_django.core.strings import is_storable
from backwave_django.jobs.ids import parse_id_or_none
from backwave_django.jobs.masking.quotes import JobSecrets
from backwave_django.jobs.masking.values import (
    build_masked_json_regex,
    get_celery_kwargsrepr,
    iter_masked_items,
    list_job_names_with_unnamed_secrets,
    list_masked_json_substrings,
    mask_call,
    mask_secrets,
    name_positional_arguments,
)
from backwave_django.jobs.payload.codec import DISPLAY_DECODER, decode, decode_call
from backwave_django.jobs.payload.extended_types import CLASS_KEY, MASK
from backwave_django.models import Job
from backwave_django.monitor.messages import (
    extract_exception_lines,
    failed_attempts_subquery,
    hash_error_message,
    last_error_expression,
    mask_quoted_secrets,
    normalize_error_message,
    secret_payload_expression,
)
from backwave_django.store.reads.substrings import has_quick_substring_test, may_contain_any

MAX_CHARS: Final = 500
_MAX_MASKED_NAMES_SHOWN: Final = 10
#: The database does not search a longer payload, because one statement would take too long.
_MAX_CHARS_SEARCHED_IN_SQL: Final = 4_000
#: Values that pages do not show as they are stored, and the undecoded body of a Celery message.
_ENCODED_VALUE_PATTERN: Final = r'"\$(timedelta|bytes|int|event)":|\\"body\\"'
#: Each match of that pattern contains one of these.
_ENCODED_VALUE_SUBSTRINGS: Final = ("$", "\\")
#: The database looks only for the start of a longer word.
_MAX_WORD_CHARS_IN_SQL: Final = 50
_HEX_ID_PREFIX_PATTERN: Final = re.compile(r"(?i)[0-9a-f]{8}[0-9a-f-]*")
#: The mark with which the list ends arguments that it has cut off.
_TRUNCATION_MARK: Final = "…"
#: The labels under which a job's page shows positional and named arguments.
_ARGS_LABEL_PATTERN: Final = re.compile(r'"(?:kw)?args":')
_QUOTE_PATTERN: Final = r"""(?:\\?["'])"""
_WHITESPACE_PATTERN: Final = r"(?:\s|\\[nrt])"
#: Between a name and its value. The list writes ``a="b"``, and JSON ``"a": "b"``.
_NAME_VALUE_SEPARATOR: Final = rf"{_QUOTE_PATTERN}?\s?[=:]\s?{_QUOTE_PATTERN}?"

#: A word of a search. Spaces in quotes, in a list and between a name and its value do not end it.
_SEARCH_TERM_PATTERN: Final = re.compile(
    r"""(?:(?:"[^"]*"|(?<!\w)'[^']*')(?::\s)?|\[[^\]]*\]|\s=\s|\S)+"""
)
#: A character of an identifier. East Asian scripts are left out, because they use no spaces.
_IDENTIFIER_CHAR: Final = r"[^\W\u2e80-\U0010ffff]"
#: The edges of an identifier. Actions select jobs by a search, so ``ORD-41`` must not find
#: ``ORD-41b`` or ``X-ORD-41``. JSON's line breaks are edges too, and so is the end of a date.
_IDENTIFIER_START: Final = (
    rf"(?:(?<!{_IDENTIFIER_CHAR})(?<!{_IDENTIFIER_CHAR}-)(?<!\d\.)|(?<=\\[nrt]))"
)
_IDENTIFIER_END: Final = rf"(?:(?!-?{_IDENTIFIER_CHAR}|\.\d)|(?=T\d\d:))"
#: The start of an email address. In JSON, the ``n`` of a line break is no part of it.
#: The first alternative is a position that follows no character of an address, and is not between
#: the backslash and the letter of an escape. The second is the position just after such an escape.
_EMAIL_ADDRESS_START: Final = (
    rf"(?:(?<!{_IDENTIFIER_CHAR})(?<![.+-])(?!(?<=[^\\]\\)[nrt])|(?<=\\[nrt]))"
)
_DIGITS_IN_TIME: Final = 2
#: The start of a UUID or a hash, which people search for by its first characters.
_UUID_OR_HASH_LOOKAHEAD: Final = r"(?=[0-9a-f]{8}(?:-[0-9a-f]{4}-[0-9a-f-]{22}|[0-9a-f]{16}))"
#: The differences that a search ignores: kinds of quotes, whitespace and separators. Each key
#: matches punctuation in the search, and its value matches what a job may have in that place. The
#: two are the same where one pattern already covers every spelling.
_LENIENT_PUNCTUATION_PATTERNS: Final = {
    rf"{_QUOTE_PATTERN}?,\s*{_QUOTE_PATTERN}?": rf"{_QUOTE_PATTERN}?,\s*{_QUOTE_PATTERN}?",
    _NAME_VALUE_SEPARATOR: _NAME_VALUE_SEPARATOR,
    _QUOTE_PATTERN: _QUOTE_PATTERN,
    r"(?<=[\[{])\s+|\s+(?=[\]}])": f"{_WHITESPACE_PATTERN}*",
    r"\s+": f"{_WHITESPACE_PATTERN}+",
}


class SearchFilter:
    """A filter that finds jobs by a search string, by an error message, or by both.

    A job passes if it has all words of ``text``, or matches the condition ``named``. That
    condition selects the jobs that the text identifies directly, as by an ID or a unique key.
    ``message`` is the hash of an error message (``hash_error_message``). Raises ``InvalidOption``
    for impossible values.

    ``skipped`` collects the names of the masked arguments of the jobs that did not pass.
    """

    def __init__(self, *, text: str, message: str, named: Q | None) -> None:
        if len(text) > MAX_CHARS or not is_storable(text):
            raise InvalidOption("search", "...", f"use a string of up to {MAX_CHARS} characters")
        if message and not re.fullmatch("[0-9a-f]{12}", message):
            raise InvalidOption("message", message, "use a code that backwave_failures prints")
        self.skipped: set[str] = set()
        # A line that was copied from a page may have masks, and "…" for arguments without a name.
        text = text.removeprefix(f"{_TRUNCATION_MARK}, ").replace(f'"{MASK}"', '""')
        self._text = text
        self._message_hash = message
        # The job of a Celery task has the task's ID in its ``about`` column.
        task_ids = sorted({text, str(parse_id_or_none(text) or text)})
        is_task = Q(about__in=task_ids, wire_name__startswith=CELERY_JOB_PREFIX)
        self._name_condition = is_task | (named or Q())
        self._pasted_text_regex = _compile_pasted_text_regex(text)
        terms = [
            _strip_quotes(term.rstrip(","))
            for term in _SEARCH_TERM_PATTERN.findall(text)
            if term.strip(",")
        ]
        self._phrase_regex = _compile_search_term(text)
        self._term_regexes = [_compile_search_term(term) for term in terms or [text]]
        # These are for each plain word that a number follows, as in "order 41".
        self._word_number_regexes = [
            _compile_word_number_regexes(word, number)
            for word, number in pairwise(terms)
            if number.isdecimal() and not re.search(r"[\d=]", word)
        ]

    def prefilter_in_sql(self, jobs: QuerySet[Job]) -> QuerySet[Job]:
        """Narrow ``jobs`` in SQL to those that may match.

        A job is kept if it has the words, or if only Python can tell: its values are too long for
        SQL, are masked, or are stored in another form than pages show. The rows are annotated with
        the values that ``accepts`` needs.
        """
        # ``said``, ``raised`` and ``traced`` are the message, class and traceback of the last
        # error.
        jobs = jobs.annotate(said=last_error_expression("message"))
        if self._message_hash:
            jobs = jobs.filter(fingerprint__isnull=False)
            jobs = jobs.annotate(secret_payload=secret_payload_expression())
        if not self._text:
            return jobs
        full_error = Concat(
            "error_class", Value(": "), "message", "traceback", output_field=TextField()
        )
        # Pages show an object's class under ``CLASS_KEY``, but the stored JSON has no such key.
        stored_text = self._text.replace(CLASS_KEY, " ")
        # Split at the characters that JSON may write differently, and keep the three longest words.
        # JSON stores those as they are. Each may be in the job's values or in its error.
        all_words = re.split(r"""[\s"'\\=:,@…{}[\]\x00-\x1f]+""", stored_text)
        words = sorted(all_words, key=len)[-3:]
        has_words = Q()
        for word in words:
            pattern = _case_insensitive_sql_pattern(word)
            errors = failed_attempts_subquery().alias(whole=full_error).filter(whole__regex=pattern)
            has_error = IsNull(Subquery(errors.values("pk")[:1]), rhs=False)
            if _TRUNCATION_MARK not in self._text and _ends_with_whole_number(word):
                pattern += "(?:[^0-9]|$)"
            has_words &= Q(payload_and_output__regex=pattern) | (
                Q(fingerprint__isnull=False) & Q(has_error)
            )
        jobs = jobs.annotate(
            raised=last_error_expression("error_class"),
            traced=last_error_expression("traceback"),
            payload_start=Left("payload", _MAX_CHARS_SEARCHED_IN_SQL + 1),
            output_start=Left("output", _MAX_CHARS_SEARCHED_IN_SQL + 1),
            is_named=self._name_condition,
        ).alias(
            payload_and_output=Concat("payload_start", "output_start", output_field=TextField())
        )
        # A value is too long for SQL if one more character of it makes a difference.
        is_long = ~Q(payload_start=Left("payload", _MAX_CHARS_SEARCHED_IN_SQL))
        is_long |= Q(output__isnull=False) & ~Q(
            output_start=Left("output", _MAX_CHARS_SEARCHED_IN_SQL)
        )
        is_masked_or_encoded = Q(
            payload_and_output__regex=f"(?i){build_masked_json_regex()}|{_ENCODED_VALUE_PATTERN}"
        )
        may_match = is_long | is_masked_or_encoded | has_words
        if has_quick_substring_test():
            # A cheap test for the longest word comes first, and spares most rows the regexes.
            may_match = _build_quick_condition(words[-1]) & may_match
        has_unnamed_secrets = Q(wire_name__in=list_job_names_with_unnamed_secrets())
        return jobs.filter(has_unnamed_secrets | may_match | self._name_condition)

    def accepts(self, job: Any) -> bool:
        """Return whether a job that the SQL filter (``prefilter_in_sql``) found really matches."""
        if self._message_hash:
            said = mask_quoted_secrets(
                job.said, wire_name=job.wire_name, payload=job.secret_payload
            )
            if hash_error_message(normalize_error_message(said)) != self._message_hash:
                return False
        if not self._text or job.is_named:
            return True
        error = ": ".join(filter(None, (job.raised, job.said)))
        payload = _read_full_column(job, "payload", job.payload_start)
        output = _read_full_column(job, "output", job.output_start)
        traceback = mask_quoted_secrets(job.traced, wire_name=job.wire_name, payload=payload)
        return self.matches_values(
            job.wire_name, payload, error, *extract_exception_lines(traceback), output=output
        )

    def matches_values(
        self, wire_name: str, payload: str | None, *errors: str, output: str | None = None
    ) -> bool:
        """Return whether the stored ``payload`` and ``output``, or ``errors``, have the text.

        They do if the whole text occurs in one piece. They also do if each term occurs somewhere,
        unless the search says ``order 41`` and the job has ``order`` only with other numbers.
        """
        arguments, masked = _searchable_arguments(
            wire_name, payload, has_labels=bool(_ARGS_LABEL_PATTERN.search(self._text))
        )
        secrets = JobSecrets(wire_name, payload or "")
        result, masked_in_result = _searchable_output(output, secrets)
        texts = [*map(secrets.mask, errors), arguments, result]

        def matches(pattern: re.Pattern[str]) -> bool:
            return any(map(pattern.search, texts))

        number_mismatches = (
            matches(any_number) and not matches(searched_number)
            for any_number, searched_number in self._word_number_regexes
        )
        if matches(self._phrase_regex) or matches(self._pasted_text_regex):
            return True
        if all(map(matches, self._term_regexes)) and not any(number_mismatches):
            return True
        self.skipped.update(masked, masked_in_result)
        return False


def describe_skipped_masked_arguments(names: Collection[str]) -> str:
    """Return a note that names the masked arguments that a search has skipped.

    The note is empty if there are none.
    """
    name_list = ", ".join(sorted(names)[:_MAX_MASKED_NAMES_SHOWN]) + (
        ", …" if len(names) > _MAX_MASKED_NAMES_SHOWN else ""
    )
    return (
        _("Masked arguments were not searched: %(names)s.") % {"names": name_list} if names else ""
    )


def _strip_quotes(text: str) -> str:
    return re.sub(r"""(?s)^(["'])(.+)\1$""", r"\2", text)


def _alternative_spellings(text: str) -> set[str]:
    """Return the spellings of a string that a job may contain.

    For example, Celery stores a UUID without hyphens.
    """
    return {
        text,
        normalize("NFC", text),
        normalize("NFD", text),
        getattr(parse_id_or_none(text), "hex", text),
    }


def _build_quick_condition(word: str) -> Q:
    """Match at least the jobs that have ``word``, an error, or a long, masked or encoded value.

    The word is tested last, so that it is never compared with a secret.
    """
    substrings = list(dict.fromkeys([*list_masked_json_substrings(), *_ENCODED_VALUE_SUBSTRINGS]))
    has_error = Q(fingerprint__isnull=False)
    if word.isascii():
        return has_error | may_contain_any([*substrings, *_list_spellings_for_sql(word)])
    has_word = Q(payload_and_output__regex=_case_insensitive_sql_pattern(word))
    return has_error | may_contain_any(substrings) | has_word


def _ends_with_whole_number(word: str) -> bool:
    """Return whether no further digit may follow a word, as ``ORD-41`` is not ``ORD-410``."""
    return word[-1:].isdecimal() and not any(
        len(spelling) > _MAX_WORD_CHARS_IN_SQL or _HEX_ID_PREFIX_PATTERN.fullmatch(spelling)
        for spelling in _alternative_spellings(word)
    )


def _list_spellings_for_sql(word: str) -> list[str]:
    return sorted(spelling[:_MAX_WORD_CHARS_IN_SQL] for spelling in _alternative_spellings(word))


def _case_insensitive_sql_pattern(word: str) -> str:
    """Return a case-insensitive pattern for a word.

    It also works on databases that ignore the case of ASCII letters only.
    """

    def any_case(char: str) -> str:
        return re.escape(char) if char.isascii() else f"({char}|{char.lower()}|{char.upper()})"

    patterns = ("".join(map(any_case, spelling)) for spelling in _list_spellings_for_sql(word))
    return f"(?i)(?:{'|'.join(patterns)})"


def _compile_search_term(text: str) -> re.Pattern[str]:
    """Return a regex for each spelling of a term, both as it is and as JSON would escape it."""
    escaped = {
        json.dumps(spelling, ensure_ascii=False)[1:-1] for spelling in _alternative_spellings(text)
    }
    return re.compile(
        "|".join(map(_search_term_pattern, _alternative_spellings(text) | escaped)), re.I
    )


def _compile_pasted_text_regex(text: str) -> re.Pattern[str]:
    """Return the regex for a search that was pasted from the arguments on a page.

    It matches a whole string, or a whole line of one, even if that contains search operators. It
    also matches the start of arguments that the job list has truncated.
    """
    spellings = {text, json.dumps(text, ensure_ascii=False)[1:-1]}
    patterns = [
        rf'(?:"|\\n){_WHITESPACE_PATTERN}*{re.escape(spelling)}{_WHITESPACE_PATTERN}*(?:"|\\n)'
        for spelling in spellings
    ]
    if text.endswith(_TRUNCATION_MARK) and "=" in text:
        patterns.append(
            _IDENTIFIER_START
            + _lenient_punctuation_pattern(text.rstrip(f'{_TRUNCATION_MARK}*,"\\ '))
        )
    return re.compile("|".join(patterns), re.I)


def _compile_word_number_regexes(word: str, number: str) -> tuple[re.Pattern[str], re.Pattern[str]]:
    """Return two regexes: ``word`` followed by any number, and ``word`` followed by ``number``.

    With them, a search for ``order 41`` does not find the job that has order 7 and amount 41.
    """
    # This matches the word up to where its value begins, as in order_id=, "order": or order #.
    # The last alternative is for a word that already ends in punctuation, such as "order:", so
    # that its value can follow immediately.
    name = (
        rf"{_lenient_punctuation_pattern(word)}"
        rf"(?:\w*(?:{_QUOTE_PATTERN}:\s?|\s?=\s?|\s#?){_QUOTE_PATTERN}?|(?<!\w))"
    )
    any_number = re.compile(rf"{name}[\w-]*\d", re.I)
    searched_number = re.compile(name + _search_term_pattern(number), re.I)
    return any_number, searched_number


def _lenient_punctuation_pattern(text: str) -> str:
    """Return a regex for ``text`` that accepts other quotes, whitespace and separators."""

    # Each kind of punctuation is one group of the regex below. Any other character is escaped.
    def to_pattern(match: re.Match[str]) -> str:
        if match.lastindex is None:
            return re.escape(match[0])
        return list(_LENIENT_PUNCTUATION_PATTERNS.values())[match.lastindex - 1]

    return re.sub(
        "".join(f"({pattern})|" for pattern in _LENIENT_PUNCTUATION_PATTERNS) + ".",
        to_pattern,
        text,
    )


def _search_term_pattern(text: str) -> str:
    """Return the regex that finds a search term in a job's JSON arguments or in its error."""
    # A term such as name=value finds that whole value under that name, or in a list there.
    if argument := re.fullmatch(r"(?s)(\w+)\s?=\s?(.+)", text):
        name = argument[1]
        value = _strip_quotes(argument[2])
        # An unquoted value must not go on, so that ``a=ada`` finds no ``adam`` or ``ada@x.org``.
        end = r"(?![\w@]|[-.]\w)" if value[-1].isalnum() else ""
        exact = (
            rf"{_QUOTE_PATTERN}{_lenient_punctuation_pattern(value)}{_QUOTE_PATTERN}(?!\w)"
            rf"|{_lenient_punctuation_pattern(value)}{end}"
        )
        # This skips a list's opening bracket, and any items before the value.
        in_list = r"(?:\[(?:[^\]]*?,\s*)?)?"
        return (
            rf"{_IDENTIFIER_START}{name}{_QUOTE_PATTERN}?\s?[=:]\s?{in_list}"
            rf"(?:{exact}|{_QUOTE_PATTERN}?{_hex_id_prefix_pattern(value)})"
        )
    if text.isdecimal():  # 41 finds the number of INV-0041, but no part of a time or a price.
        exact = rf"(?:[^\W\d]|-)*0*{text}{_IDENTIFIER_END}"
        if len(text) <= _DIGITS_IN_TIME:
            exact = rf"(?<!\d:){exact}(?!:\d)"
        return f"{_IDENTIFIER_START}(?:{exact}|{_hex_id_prefix_pattern(text)})"
    # An email address must match as a whole, and may be URL-encoded.
    if re.fullmatch(r"[\w.+-]+@[\w-]+\.[\w.-]+", text):
        address = re.escape(text).replace("@", "(?:@|%40)")
        return rf"{_EMAIL_ADDRESS_START}{address}(?!{_IDENTIFIER_CHAR}|-|\.{_IDENTIFIER_CHAR})"
    # A word with a digit is an identifier, and must match as a whole. Others match anywhere.
    start = _IDENTIFIER_START if re.match(r"(?=\w)\S*\d", text) else ""
    end = _IDENTIFIER_END if re.search(r"\d\S*(?<=\w)$", text) else ""
    return f"{start}(?:{_lenient_punctuation_pattern(text)}{end}|{_hex_id_prefix_pattern(text)})"


def _hex_id_prefix_pattern(text: str) -> str:
    """Return a regex for UUIDs and hashes that start with ``text``, if ``text`` is hexadecimal."""
    # The regex (?!) never matches.
    return _UUID_OR_HASH_LOOKAHEAD + text if _HEX_ID_PREFIX_PATTERN.fullmatch(text) else "(?!)"


def _read_full_column(job: Any, column: str, prefix: str | None) -> str | None:
    """Return the full value of a job's column.

    The search has already read its ``prefix``, so only a longer value needs another query.
    """
    if prefix is None or len(prefix) <= _MAX_CHARS_SEARCHED_IN_SQL:
        return prefix
    rows = Job.objects.using(job._state.db).filter(pk=job.pk)  # noqa: SLF001 - documented
    return rows.values_list(column, flat=True).first()


def _searchable_arguments(
    wire_name: str, payload: str | None, *, has_labels: bool
) -> tuple[str, set[str]]:
    """Return the arguments as JSON without secret values, and the names of the secrets.

    Pass ``has_labels`` only for a search that was pasted from a job's page. Otherwise, the word
    "args" would match most jobs.
    """
    try:
        args, kwargs = decode_call(payload, tagged_decoder=DISPLAY_DECODER)
    except UndecodablePayload:
        return "", set()
    if not (args or kwargs):  # A Celery message may still have a ``repr`` of its arguments.
        return get_celery_kwargsrepr(decode(payload)) or "", set()
    names = _find_masked_names(name_positional_arguments(wire_name, args) | kwargs)
    args_shown, kwargs_shown = mask_call(wire_name, args, kwargs)
    if args and has_labels:
        return _to_json_without_masks({"args": args_shown, "kwargs": kwargs_shown}), names
    return _to_json_without_masks(*filter(None, (args_shown, kwargs_shown))), names


def _searchable_output(output: str | None, secrets: JobSecrets) -> tuple[str, set[str]]:
    """Return a job's output as JSON without secret values, and the names of the secrets."""
    try:
        value = None if output is None else decode(output, tagged_decoder=DISPLAY_DECODER)
    except UndecodablePayload:
        value = None
    if value is None:
        return "", set()
    return _to_json_without_masks(mask_secrets(value, secrets.mask)), _find_masked_names(value)


def _to_json_without_masks(*values: object) -> str:
    """Return the values as JSON, separated by commas, with an empty string for each mask."""
    return json.dumps(values, ensure_ascii=False, default=str)[1:-1].replace(f'"{MASK}"', '""')


def _find_masked_names(value: object) -> set[str]:
    return {name for name, _item in iter_masked_items(value)}
