"""A cheap prefilter for searches in payloads and outputs, so that few jobs need the exact regex.

PostgreSQL builds a regex's automaton anew for each row. For a short value, that costs ten times as
much as a ``LIKE`` for each alternative. For a long value, the regex's single pass is faster.
"""

import re
from collections.abc import Sequence
from typing import Final

from django.db.models import BooleanField, Q
from django.db.models.expressions import RawSQL

from backwave_django.store.opening import connection

# A job with more payload and output than this always matches, and so is left to the regex.
_MAX_BYTES: Final = 500
#: The usual beginning of a payload. It is removed before the test, because it makes up much of a
#: small payload, and each ``LIKE`` would read it again.
_USUAL_START: Final = '{"args":[],"kwargs":'
#: Bytes compare faster than characters, and the "C" collation lowers only ASCII letters.
_MAY_CONTAIN: Final = """
octet_length(backwave_job.payload) + COALESCE(octet_length(backwave_job.output), 0) > %s
OR textsend(lower(
  (replace(backwave_job.payload, %s, '') || COALESCE(backwave_job.output, '')) COLLATE "C"
)) LIKE ANY (%s::bytea[])
"""


def has_quick_substring_test() -> bool:
    """Return whether the database supports ``may_contain_any``."""
    return connection().vendor == "postgresql"


def may_contain_any(substrings: Sequence[str]) -> Q:
    """Match the jobs whose payload or output has one of ``substrings`` in any case, and some more.

    The substrings must not contain braces or colons. They are tried in their order, up to the first
    that is found.
    """
    is_start_needed = any(substring.lower() in _USUAL_START for substring in substrings)
    skipped = "" if is_start_needed else _USUAL_START
    params = (_MAX_BYTES, skipped, [*map(_to_like_pattern, substrings)])
    return Q(RawSQL(_MAY_CONTAIN, params, output_field=BooleanField()))  # noqa: S611 - The values are bound.


def _to_like_pattern(substring: str) -> bytes:
    """Return a pattern for a substring, with a wildcard for all characters outside ASCII."""
    # Put a backslash before each character that is special in a LIKE pattern.
    escaped = re.sub(r"[\\%_]", r"\\\g<0>", substring)
    return re.sub(r"[^\x00-\x7f]+", "%", f"%{escaped}%").lower().encode()
