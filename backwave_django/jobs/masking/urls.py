"""Finds the credentials in the URLs of a string.

The user name counts too, because many services take a token in its place. ``urlsplit`` reads a
valid URL. But people rarely escape a password, and a ``/``, ``?`` or ``#`` in it ends the host too
early. If the host is not plausible, the credentials therefore extend to a later ``@``.
"""

import re
from collections.abc import Iterator
from typing import Final
from urllib.parse import urlsplit

#: What comes before the host: ``://``, or a mistyped form of it.
_HOST_PREFIX_PATTERN: Final = re.compile(r"""://|(?<![^\s"])'?(?:\w+:/(?=[\w.-]*:)|\w*//)""")
#: A URL ends at whitespace, at the quote that closes its string, or where the next URL begins.
_URL_END_PATTERN: Final = re.compile(r"""[\s"]|'(?![\w@])|://""")
#: The start of a query, such as ``?name=``.
_QUERY_PATTERN: Final = re.compile(r"\?[\w.\[\]-]+=")
_REST_OF_PASSWORD_PATTERN: Final = re.compile(r"[^@\n]{0,200}@")
#: The rest of a password such as ``12/ab``, followed by a host with a port or a database.
_PASSWORD_BEFORE_HOST_PATTERN: Final = re.compile(r"[/?# ][^/@=\s]*@(?=[\w.-]+[/:])")
#: ``user:password@host`` without a scheme. A port or a path tells it from ``mailto:ann@host``.
_SCHEMELESS_PATTERN: Final = re.compile(
    r"""(?x) (?<![^\s"'=])
    (?: jdbc:oracle:\w+: (?P<oracle>\w+/[^\s"@]+) @
      | (?P<credentials>[\w.-]+:(?!/)[^\s"]{1,200}?) @ [\w.-]+ (?: :\d+\b | / | \( ) )"""
)


def find_url_credentials(text: str) -> Iterator[tuple[int, int]]:
    """Yield the start and the end of the ``user:password`` part of each URL in ``text``."""
    if "@" not in text:
        return
    for prefix in _HOST_PREFIX_PATTERN.finditer(text):
        start = prefix.end()
        if (end := _find_end_of_credentials(text, start)) > start:
            yield start, end
    for match in _SCHEMELESS_PATTERN.finditer(text):
        if "://" not in match[0]:
            yield match.span("oracle" if match["oracle"] else "credentials")


def _find_end_of_credentials(text: str, start: int) -> int:
    """Return the index of the ``@`` before the host of the URL whose authority is at ``start``.

    The result is less than ``start`` if the URL has no credentials.

    The *authority* is the part of a URL before the first ``/``, ``?`` or ``#``. It normally has the
    form ``user:password@host:port``, and its part after the last ``@`` is the *address*. In
    ``redis://ann:p@ss/word@cache.example``, the authority is ``ann:p@ss`` and the address is
    ``ss``. That is no plausible host, so the credentials extend to the second ``@``.

    ===================================  ===========  ===============
    URL                                  Address      Credentials
    ===================================  ===========  ===============
    ``amqp://ann:secret@mq.example/a``   plausible    ``ann:secret``
    ``amqp://ann:se/cret@mq.example``    invalid      ``ann:se/cret``
    ``amqp://ann:se cret@mq.example``    invalid      ``ann:se cret``
    ``amqp://ann:12/ab@mq.example/a``    ``ann:12``   ``ann:12/ab``
    ``https://web:80/to/ann@example``    ``web:80``   none
    ===================================  ===========  ===============
    """
    url_end = _URL_END_PATTERN.search(text, start)
    url = text[start : url_end.start() if url_end else None]
    authority = re.split("[/?#]", url, maxsplit=1)[0]
    authority_end = start + len(authority)
    credentials, at_sign, address = authority.rpartition("@")
    # There are two candidates: the last ``@`` of the authority, and the last one before the query.
    regular_end = start + len(credentials) if at_sign else -1
    last_at_sign = start + _QUERY_PATTERN.split(url, maxsplit=1)[0].rfind("@")

    host = _parse_host(address)
    if host is None:
        if ":" not in authority:
            return regular_end
        # The authority is probably ``user:`` and the start of a password.
        if last_at_sign >= authority_end:
            return last_at_sign
        # A space or a quote in the password has ended the URL early.
        rest = _REST_OF_PASSWORD_PATTERN.match(text, authority_end)
        return rest.end() - 1 if rest else regular_end

    is_bare_name = "." not in host and ":" not in host and host != "localhost"
    has_port = ":" in address
    if at_sign and is_bare_name and not has_port:
        # As in ``user:p@ss/word@host``, the supposed host may be the middle of the password.
        return max(regular_end, last_at_sign)

    # As in ``user:12/ab@host/db``, even a valid address may be the start of the credentials. A web
    # address is exempt, because an ``@`` is common in its path.
    may_be_password = at_sign or (is_bare_name and has_port)
    is_web_address = text.endswith(("http://", "https://"), 0, start)
    if not may_be_password or is_web_address:
        return regular_end
    rest = _PASSWORD_BEFORE_HOST_PATTERN.match(text, authority_end)
    return max(rest.end() - 1, last_at_sign) if rest else regular_end


def _parse_host(address: str) -> str | None:
    """Return the host of ``host:port``, or ``None`` if that is not a valid address.

    Of a list of addresses, as for a cluster, the first counts. Trailing punctuation is ignored.
    """
    try:
        parts = urlsplit("//" + address.partition(",")[0].rstrip(".;)}>\\"))
        _ = parts.port  # It raises unless the port is valid.
    except ValueError:
        return None
    return None if address.endswith(":") else parts.hostname
