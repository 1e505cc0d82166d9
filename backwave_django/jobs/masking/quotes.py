"""Collects a job's own secrets, so that they are masked in its errors, logs, outputs and spans.

A job with the argument ``token="abc123"`` may fail with "invalid: abc123". Nothing in that message
looks secret, so it must be searched for the job's values. There are two kinds:

- A *declared* secret is named in the job type's ``secret`` option. It is masked before any text is
  stored.
- A *guessed* secret only has a name that suggests one. The payload has it in plain text anyway, so
  it stays in stored text, and is masked when that text is shown or sent.

Two more things are masked before they are stored. One is the secrets that steps return, because the
lists of jobs don't read steps, and so could not mask them later. The other is a traceback's
messages that name a secret, because without the exception, they cannot be told from its frames.

A *doubtful* name, such as ``key``, does not justify an unreadable error. So an *ordinary* value,
which does not look generated, is masked only under that name, as in ``key="reports/may.csv"``. The
value of ``key="sk_live_4eC39Hq"`` is masked everywhere.

The *forms* of a secret are the strings to search for: the secret itself, and the parts of it that
are often quoted alone.
"""

import re
from base64 import b64encode
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from itertools import filterfalse
from traceback import TracebackException
from typing import Final
from uuid import UUID
from weakref import WeakValueDictionary

from backwave_django.conf import get_config
from backwave_django.core.errors import UndecodablePayload
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.jobs.declare.registry import MAIL_TYPE
from backwave_django.jobs.masking.names import (
    is_secret,
    names_a_credential,
    names_a_detail,
    names_a_password,
)
from backwave_django.jobs.masking.spellings import MIN_PART_CHARS, KnownSecrets, list_forms
from backwave_django.jobs.masking.text import find_secrets, mask_text, mask_traceback
from backwave_django.jobs.masking.tracebacks import format_with_masked_messages
from backwave_django.jobs.masking.values import (
    get_declared_secret_names,
    iter_masked_items,
    may_have_masked_items,
    name_positional_arguments,
)
from backwave_django.jobs.payload.codec import MASKING_DECODER, decode, decode_call
from backwave_django.jobs.payload.encryption import NoDecryptionKey, decrypt
from backwave_django.jobs.payload.extended_types import SECRET_TAG, Secret
from backwave_django.logs import MaskedError

#: What no generator of tokens produces. The three alternatives are a file name, words and short
#: numbers with separators between them, and an email address.
_ORDINARY_VALUE_PATTERN: Final = re.compile(
    r"""(?x)
      (?!.*://) [\w ./=(),+:-]+ \. (?: [a-z]{2,7} | [a-z]{2}\d | [A-Z]{3,4} )
    | [/-]? (?>(?: (?: [^\W\d_][^\W\d_A-Z]{0,13} | [A-Z]{2,8} | \d{1,8} | [A-Za-z]\d\d? )
                   (?: [ ./:_-]++ | \Z ) )*)
    | [\w.+-]+ @ [a-z\d.-]+ \. [a-z]+
    """
)
#: A generated code that would pass for words and numbers, such as ``ABCD-EFGH-1234``.
_GROUPED_CODE_PATTERN: Final = re.compile(
    r"(?:[A-Z\d]{4,6}[ -]){2,}[A-Z\d]{4,6}|(?:[a-z\d]{4}[ -]){3,}[a-z\d]{4}"
)

_secrets_of_attempts: Final[WeakValueDictionary[tuple[UUID, str, str], JobSecrets]] = (
    WeakValueDictionary()
)


def get_attempt_secrets(job: LeasedJob) -> JobSecrets:
    """Return the secrets of a running attempt, including those that its steps have returned.

    All callers share one object, which lives as long as the attempt's log refers to it.
    """
    if job.followers:  # With ``batch``, these are the other jobs that the same call serves.
        return share_attempt_secrets(_SecretsOfCall(job), job)
    return share_attempt_secrets(JobSecrets(job.wire_name, job.payload), job)


def share_attempt_secrets(secrets: JobSecrets, job: LeasedJob) -> JobSecrets:
    """Register ``secrets`` for a job's attempt, unless it has some. Return the registered ones."""
    return _secrets_of_attempts.setdefault((job.lease_id, job.wire_name, job.payload), secrets)


class JobSecrets:
    """The secrets in one job's arguments: the declared ones, and those that are masked by name.

    There are three sets of strings to mask, for three kinds of text:

    - ``_masked_when_stored`` has the declared secrets.
    - ``masked_when_cut`` adds the long guessed ones, for a text that is stored only in part.
    - ``_masked_when_shown`` has the declared secrets and all guessed ones.

    Steps add their secrets to these. The payload is read only when it is needed.
    """

    def __init__(self, wire_name: str, payload: str) -> None:
        self._wire_name = wire_name
        self._payload = payload

    @property
    def hides_variables(self) -> bool:
        """Whether error reports must leave out all local variables.

        Variables hold a declared secret or the body of a mail in too many forms to find them all.
        """
        return (
            SECRET_TAG in self._payload
            or self._wire_name == MAIL_TYPE
            or bool(get_declared_secret_names(self._wire_name))
        )

    @property
    def is_empty(self) -> bool:
        """Whether the job has no secret that other text could quote."""
        return not self._masked_when_shown

    @property
    def forms(self) -> set[str]:
        """The strings that are masked because the job's arguments have them."""
        return {*self._declared_forms, *self._guessed_forms}

    def add_step_result(self, name: str, encoded: str) -> None:
        """Add the secrets that the step ``name`` has returned. The name of each value decides:

        - A password is masked in all text, however it looks.
        - Another credential is masked in all text, unless it is ordinary. A step such as "reset
          password" may well return "done".
        - A value with a doubtful name is masked only in shown text, and only if it is not ordinary.
          Such a name does not justify a change to stored text.
        """
        if not (is_secret(name) or may_have_masked_items(encoded)):
            return
        try:
            result = decode(encoded, tagged_decoder=MASKING_DECODER)
        except UndecodablePayload:
            return
        items = list(iter_masked_items(result))
        secrets = [value for key, value in items if names_a_credential(key)]
        passwords = [value for key, value in items if names_a_password(key)]
        if is_secret(name, result):
            # A step named "password" returns one, but a step named "reset password" need not.
            is_one_word = name.isalpha() and name.islower()
            if is_one_word and names_a_password(name):
                passwords.append(result)
            else:
                secrets.append(result)
        doubtful = [value for key, value in items if not names_a_credential(key)]
        self._masked_when_shown.update(
            list_forms(filterfalse(_is_ordinary, _iter_strings(doubtful)))
        )
        self.add_values([*filterfalse(_is_ordinary, _iter_strings(secrets)), *passwords])

    def add_values(self, values: list[object]) -> None:
        """Add secrets that the payload does not reveal. They are masked in stored text too."""
        forms = list_forms(_iter_strings(values))
        for known in (self._masked_when_shown, self._masked_when_stored, self.masked_when_cut):
            known.update(forms)

    def mask_quotes(self, text: str) -> str:
        """Return ``text`` with the job's secrets masked, also where they are escaped."""
        return text and self._masked_when_shown.mask(text)

    def mask_for_storage(self, text: str, *, max_chars: int) -> str:
        """Return ``text`` without the declared secrets, before it is cut to ``max_chars``.

        A text that must be cut also loses the long values that are masked by name, because a part
        of one could not be recognized later.
        """
        known = self.masked_when_cut if len(text) > max_chars else self._masked_when_stored
        return known.mask(text)

    def mask_encrypted(self, text: str) -> str:
        """Mask the declared secrets in a step's saved error, if the payload has them encrypted.

        If the project has no encryption keys, the payload has them in plain text anyway.
        """
        is_encrypted = self.hides_variables and get_config().secret_keys
        return self._masked_when_stored.mask(text) if is_encrypted else text

    def mask_message_for_storage(self, text: str) -> str:
        """Mask the declared secrets in a message of a traceback that will be stored.

        A message that names a secret loses that, and also the job's other secrets, because a part
        of one could not be recognized later.
        """
        return self.mask(text) if find_secrets(text) else self._masked_when_stored.mask(text)

    def mask_error(self, error: BaseException | None) -> MaskedError | None:
        """Return a stand-in for ``error``, or ``None`` if its traceback has no secret."""
        if error is None:
            return None
        report = TracebackException.from_exception(error, compact=True)
        original = "".join(report.format())
        masked = self.mask_quotes(format_with_masked_messages(report, self.mask))
        return None if masked == original else MaskedError(masked)

    def mask_traceback(self, text: str) -> str:
        """Mask a formatted traceback or stack, but do not take its source lines for secrets."""
        return mask_traceback(self.mask_quotes(text))

    def mask(self, text: str) -> str:
        """Mask the job's secrets in ``text``, and whatever else looks like a secret there."""
        return mask_text(self.mask_quotes(text))

    @cached_property
    def _masked_when_shown(self) -> KnownSecrets:
        return KnownSecrets(self._declared_forms + self._guessed_forms)

    @cached_property
    def _masked_when_stored(self) -> KnownSecrets:
        return KnownSecrets(self._declared_forms)

    @cached_property
    def masked_when_cut(self) -> KnownSecrets:
        """The secrets to mask in a text of which only a part will be stored."""
        long_forms = [form for form in self._guessed_forms if len(form) >= MIN_PART_CHARS]
        return KnownSecrets(self._declared_forms + long_forms)

    @cached_property
    def _arguments(self) -> dict[str, object]:
        try:
            args, kwargs = decode_call(self._payload, tagged_decoder=MASKING_DECODER)
        except UndecodablePayload:
            return {}
        return name_positional_arguments(self._wire_name, args) | kwargs

    @cached_property
    def _declared_forms(self) -> list[str]:
        """The forms of the declared secrets, and of the bodies of a mail."""
        if not self.hides_variables:
            return []
        arguments = self._arguments
        names = get_declared_secret_names(self._wire_name)
        values = [
            _decrypt_if_possible(value)
            for name, value in arguments.items()
            if name in names or isinstance(value, Secret)
        ]
        # A whole declared secret is masked however short it is, while ``list_forms`` drops short
        # ones.
        whole = {str(value) for value in values if type(value) in {str, int}}
        if self._wire_name == MAIL_TYPE and isinstance(mail := arguments.get("message"), dict):
            values.append(mail.get("body"))
            with suppress(TypeError, ValueError, KeyError):  # A payload may have been edited.
                values += [content for content, *_type in mail["alternatives"]]
        return [*list_forms(_iter_strings(values)), *filter(str.strip, whole)]

    @cached_property
    def _guessed_forms(self) -> list[str]:
        """The forms of the secrets that are masked by name."""
        arguments = {
            name: value for name, value in self._arguments.items() if _may_have_secrets(name, value)
        }
        secrets: list[str] = []
        for name, value in iter_masked_items(arguments):
            secrets += _iter_likely_secrets(value, is_credential=names_a_credential(name))
        return list_forms(secrets)


class _SecretsOfCall(JobSecrets):
    """The secrets of all jobs that one call of a ``batch`` function serves.

    An error of the call may quote any of them, but a page knows only those of its own job. So they
    all count as declared, and are masked before anything is stored.
    """

    def __init__(self, leader: LeasedJob) -> None:
        super().__init__(leader.wire_name, leader.payload)
        self._leader = leader

    @cached_property
    def _declared_forms(self) -> list[str]:
        payloads = filter(may_have_masked_items, (job.payload for job in self._leader.jobs))
        return [form for each in payloads for form in JobSecrets(self._wire_name, each).forms]


def _may_have_secrets(name: str, value: object) -> bool:
    """Return whether an argument is worth a closer search, judging by its name and ``repr``."""
    try:
        return is_secret(name) or may_have_masked_items(f"{name} {value!r}")
    except ValueError:  # It has an integer that is too long to print.
        return True


def _iter_likely_secrets(value: object, *, is_credential: bool) -> Iterator[str]:
    """Yield the strings in a masked value that are secrets by their names or by their looks."""
    if isinstance(value, dict):
        for key, item in value.items():
            name = str(key)
            # Inside a credential, everything is secret except details such as ``user``. Elsewhere,
            # the item's own name decides.
            is_sure = not names_a_detail(name) if is_credential else names_a_credential(name)
            yield from _iter_likely_secrets(item, is_credential=is_sure)
    elif isinstance(value, list | tuple):
        if is_credential and set(map(type, value)) == {str}:  # There may be thousands.
            yield from value
            return
        for item in value:
            yield from _iter_likely_secrets(item, is_credential=is_credential)
    else:
        yield from (
            text for text in _iter_strings(value) if is_credential or not _is_ordinary(text)
        )


def _is_ordinary(text: str) -> bool:
    """Return whether a value looks like a file name, words or an address, and not like a token."""
    return _ORDINARY_VALUE_PATTERN.fullmatch(text) is not None and not (
        _GROUPED_CODE_PATTERN.fullmatch(text) or find_secrets(text)
    )


def _decrypt_if_possible(value: object) -> object:
    try:
        return decrypt(value, tagged_decoder=MASKING_DECODER)
    except NoDecryptionKey, UndecodablePayload:
        return None


def _iter_strings(value: object) -> Iterator[str]:
    """Yield the strings and numbers in a secret value, as a message would quote them."""
    match value:
        case Secret() | bool() | None:
            pass
        case str():
            yield value
        case dict():
            yield from _iter_strings(list(value.values()))
        case list() | tuple() if set(map(type, value)) == {str}:  # There may be thousands.
            yield from value
        case list() | tuple():
            for item in value:
                yield from _iter_strings(item)
        case bytes():
            # A message may quote bytes as the inside of their ``repr``, as text, hex or Base64.
            yield from (repr(value)[2:-1], value.decode(errors="replace"), value.hex())
            yield b64encode(value).decode().rstrip("=")
        case _:
            with suppress(ValueError):  # An integer that is too long to print is never quoted.
                yield str(value)
