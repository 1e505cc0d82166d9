"""The subjects of the mails that jobs send. They are arguments, and therefore sensitive."""

import ast
from collections.abc import Iterable
from typing import Final
from uuid import UUID

from django.utils.text import Truncator

from backwave_django.core.errors import UndecodablePayload
from backwave_django.jobs.declare.registry import MAIL_TYPE
from backwave_django.jobs.masking.values import mask_call
from backwave_django.jobs.payload.codec import decode
from backwave_django.models import Job
from backwave_django.monitor.error_texts import iter_payloads

_MAX_SUBJECT_CHARS: Final = 200


def read_mail_subjects(jobs: Iterable[Job]) -> dict[UUID, str]:
    """Return the masked subject of each mail among ``jobs``, by job ID, with at most one query.

    The subject of an encrypted mail is ``""``, even if this process has the key.
    """
    mail_ids = [job.pk for job in jobs if job.wire_name == MAIL_TYPE]
    return {pk: _mask(_find_subject(payload)) for pk, _name, payload in iter_payloads(mail_ids)}


def _find_subject(payload: str) -> str:
    try:
        call = decode(payload)
    except UndecodablePayload:
        return ""
    match call:
        case {"kwargs": {"message": {"subject": str(subject)}}}:
            return subject
        case {"kwargs": {"message": int(), "packed": str(summary)}}:
            return _find_subject_in_summary(summary)
        case _:
            return ""


def _find_subject_in_summary(summary: str) -> str:
    """Return the subject of a large mail, whose payload has only a list of headers as a string."""
    try:
        headers = ast.literal_eval(summary)
    except SyntaxError, ValueError:  # The summary of a mail with many recipients is cut off.
        return ""
    match headers:
        case [_to, _cc, _bcc, str(subject)]:
            return subject
        case _:
            return ""


def _mask(subject: str) -> str:
    """Mask a subject as the job's page does, where ``MASKS`` may hide "message" or "subject"."""
    if not subject:
        return ""
    _args, kwargs = mask_call(MAIL_TYPE, (), {"message": {"subject": subject}})
    match kwargs:
        case {"message": {"subject": str(masked)}}:
            return Truncator(masked).chars(_MAX_SUBJECT_CHARS)
        case _:
            return ""
