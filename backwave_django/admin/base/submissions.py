"""Makes a confirmation form act once, however often a browser sends it.

Each page gives its form a token of its own. The first request with a token and a set of values
stores a ``Submission``, acts, and adds the result. A repeated request waits for that result, and
shows it.

The row is in the jobs' database, because a session is saved only when its request ends, and a cache
may belong to one process. It is committed before the action begins, because an action on many jobs
takes many transactions.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import timedelta
from threading import Event
from time import monotonic  # noqa: TID251 - A request has a time limit.
from typing import Final
from uuid import UUID

import msgspec
from django.contrib import messages
from django.db import DatabaseError, InterfaceError
from django.db.models import Max, QuerySet
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.utils.crypto import salted_hmac
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _
from msgspec import Struct

from backwave_django import monitor, operations
from backwave_django.admin.base.conflicts import filter_audit_log, newest_audit_log_id
from backwave_django.conf import get_config
from backwave_django.core.errors import StoreUnavailable
from backwave_django.jobs.ids import parse_id_or_none
from backwave_django.models.submission import Submission
from backwave_django.operations.arguments import run_in_write_transaction

TOKEN_FIELD: Final = "form_token"  # noqa: S105 - the name of a field
#: How long a repeated request waits. That outlasts an action, but not a web server's usual timeout.
MAX_WAIT: Final = timedelta(seconds=25)
_POLL_SECONDS: Final = 0.1
#: A form is void once its user has logged in again, which takes two weeks by default.
_KEPT_FOR: Final = timedelta(days=30)


class _Result(Struct, frozen=True):
    """Where an action has sent its user, and the level and text of each message.

    An empty ``url`` stands for the form's own URL. That one is not stored, because its filters may
    name a customer whose data is being erased.
    """

    url: str
    notes: list[tuple[int, str]]
    #: The texts among the ``notes`` that are HTML, because they have links.
    html_texts: Sequence[str] = ()


def _query_submissions() -> QuerySet[Submission]:
    return Submission.objects.using(get_config().database)


def _read_token(request: HttpRequest) -> UUID | None:
    return parse_id_or_none(request.POST.get(TOKEN_FIELD, ""))


def newest_audit_id_of_form(request: HttpRequest) -> int:
    """Return the audit log's newest ID as of this form's last action, or 0 if it has not acted.

    One form can act several times, if the user goes back and sends it with other values. The check
    for conflicting changes starts after this ID, so that the form does not conflict with itself.
    """
    if (token := _read_token(request)) is None:
        return 0
    earlier = _query_submissions().filter(token=token)
    return earlier.aggregate(newest=Max("newest_audit_id"))["newest"] or 0


def respond_once(
    request: HttpRequest, respond: Callable[[], HttpResponse], *, list_url: str
) -> HttpResponse:
    """Call ``respond``, or repeat the result of an earlier request with this form and values.

    A response that shows the form again has changed nothing, so it is not kept. ``list_url`` is
    where the user goes if the result is unknown.
    """
    if (token := _read_token(request)) is None:
        return respond()
    key = _hash_request(request)
    deadline = monotonic() + MAX_WAIT.total_seconds()
    while monotonic() < deadline:
        earlier = _query_submissions().filter(pk=key).first()
        if earlier is None and run_in_write_transaction(_try_insert, key, token):
            return _respond_and_keep_result(request, respond, key=key, list_url=list_url)
        if earlier is not None and earlier.result is not None:
            if newest_audit_log_id() > earlier.newest_audit_id:  # The result may be out of date.
                text = _("You have already sent this form, so it did not act again. Its result:")
                messages.warning(request, text)
            return _show_result(request, msgspec.json.decode(earlier.result, type=_Result))
        Event().wait(_POLL_SECONDS)
    return _show_result(request, _build_unknown_result(list_url))


def _hash_request(request: HttpRequest) -> str:
    values = sorted(item for item in request.POST.lists() if item[0] != "csrfmiddlewaretoken")
    text = repr((request.user.pk, request.get_full_path(), values))
    return salted_hmac(__name__, text, algorithm="sha256").hexdigest()


def _try_insert(key: str, token: UUID) -> bool:
    """Store a submission, and return false if a concurrent request has stored it first.

    This also deletes the submissions that are too old to be repeated.
    """
    now = monitor.database_clock()
    _query_submissions().filter(created_at__lt=now - _KEPT_FOR).delete()
    defaults = {"token": token, "created_at": now}
    _submission, is_new = _query_submissions().get_or_create(pk=key, defaults=defaults)
    return is_new


def _respond_and_keep_result(
    request: HttpRequest, respond: Callable[[], HttpResponse], *, key: str, list_url: str
) -> HttpResponse:
    submission = _query_submissions().filter(pk=key)
    earlier_notes = _peek_at_notes(request)
    newest_before = newest_audit_log_id()
    try:
        response = respond()
    except Exception:
        # If the audit log shows that the action has changed something, a repeated request must not
        # act again. Otherwise, delete the row so that it can. If the database is down, the row
        # stays without a result, which a repeated request also reports as an unknown result.
        with suppress(DatabaseError, InterfaceError, StoreUnavailable):
            name = operations.actor_for(request.user).name
            if filter_audit_log(pk__gt=newest_before, actor_name=name).exists():
                _keep_result(submission, _build_unknown_result(list_url))
            else:
                run_in_write_transaction(submission.delete)
        raise
    if isinstance(response, HttpResponseRedirect):
        notes = _peek_at_notes(request)[len(earlier_notes) :]
        html_texts = [text for _level, text in notes if isinstance(text, SafeString)]
        url = "" if response.url == request.get_full_path() else response.url
        _keep_result(submission, _Result(url, notes, html_texts))
    else:
        run_in_write_transaction(submission.delete)
    return response


def _keep_result(submission: QuerySet[Submission], result: _Result) -> None:
    # msgspec leaves subclasses of ``str`` to the hook.
    encoded = msgspec.json.encode(result, enc_hook=str.__str__).decode()
    run_in_write_transaction(
        submission.update, result=encoded, newest_audit_id=newest_audit_log_id()
    )


def _build_unknown_result(url: str) -> _Result:
    text = _(
        "You have already sent this form. Its action is still running, or was interrupted. "
        "The audit log shows what it has changed."
    )
    return _Result(url, [(messages.WARNING, text)])


def _peek_at_notes(request: HttpRequest) -> list[tuple[int, str]]:
    """Return the messages that the next page will show, and leave them for it."""
    storage = messages.get_messages(request)
    notes = [(message.level, str(message)) for message in storage]
    storage.used = False  # type: ignore[union-attr]  # the admin requires the middleware
    return notes


def _show_result(request: HttpRequest, result: _Result) -> HttpResponse:
    # The browser may have kept the first response's messages, although it never showed them.
    waiting = _peek_at_notes(request)
    for level, text in result.notes:
        if (level, text) not in waiting:
            is_html = text in result.html_texts
            messages.add_message(request, level, SafeString(text) if is_html else text)
    return HttpResponseRedirect(result.url or request.get_full_path())
