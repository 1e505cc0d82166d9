"""``owned_by`` in views and middleware."""

import sys
from contextlib import suppress
from functools import partial

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import User
from django.db import transaction
from django.http import HttpResponse
from django.utils.deprecation import MiddlewareMixin
from django.utils.functional import SimpleLazyObject

from backwave_django import UsageError, current_owner, operations, owned_by
from backwave_django.models import Job
from tests.jobs.owners.conftest import owner_of, state_of


def test_lazy_row_such_as_the_user_of_a_request_is_an_owner(harness, note):
    user = SimpleLazyObject(lambda: User(pk=42))
    with owned_by(user):
        handles = [note.enqueue()]
    handles.append(note.options(owner=user).enqueue())
    assert [owner_of(handle) for handle in handles] == ["auth.user:42", "auth.user:42"]
    operations.close_owner(user, actor="ada")
    harness.run_until_idle()
    assert state_of(*handles) == ["cancelled", "cancelled"]


def test_block_can_span_the_hooks_of_a_middleware_under_asgi(rf):
    class OwnerMiddleware(MiddlewareMixin):
        def process_request(self, request):
            request.block = owned_by("acme")
            request.block.__enter__()

        def process_response(self, request, response):
            request.block.__exit__(None, None, None)
            return response

    async def view(request):
        return HttpResponse(current_owner())

    async def serve():
        response = await OwnerMiddleware(view)(rf.get("/"))
        return response.text, current_owner()

    assert async_to_sync(serve)() == ("acme", None)


@pytest.mark.parametrize("finish", [list, lambda chunks: chunks.close()])
def test_stream_that_ends_after_its_request_leaves_no_owner_to_the_next_one(finish):
    def stream():
        with owned_by("acme", even_if_closed=True):
            yield "header"
            yield "body"

    with owned_by("next request"):
        with owned_by("acme"):
            chunks = stream()
            next(chunks)
        assert current_owner() == "next request"
        finish(chunks)
        assert current_owner() == "next request"


@pytest.mark.parametrize(
    "is_real", [False, pytest.param(True, marks=pytest.mark.django_db(transaction=True))]
)
def test_commit_callback_runs_in_its_block_and_no_other_does(harness, note, ran, is_real):
    def put_off(text, job_type=note):
        transaction.on_commit(partial(job_type.enqueue, text))

    with transaction.atomic():
        put_off("before")
        with owned_by("acme", even_if_closed=True):
            with suppress(KeyError), transaction.atomic():
                raise KeyError
            put_off("farewell")
            put_off("keyed", note.options(unique="key", if_duplicate="reject"))
            with owned_by("globex"):
                put_off("inner")
            operations.close_owner("acme", actor="ada")
        put_off("after")
    harness.run_until_idle()
    assert ran == ["before", "farewell", "keyed", "inner", "after"]
    owners = Job.objects.order_by("pk").values_list("owner", flat=True)
    assert list(owners) == [None, "acme", None, "globex", None]


@pytest.mark.django_db(transaction=True)
def test_signature_keeps_its_own_block_in_a_callback_of_the_outer_one(note):
    with transaction.atomic(), owned_by("agency"):
        with owned_by("acme", even_if_closed=True):
            call = note.s()
        transaction.on_commit(call.enqueue)
    assert list(Job.objects.values_list("owner", "exemption")) == [("acme", "marked")]


@pytest.mark.django_db(transaction=True)
def test_commit_callback_needs_the_mark_to_close_the_owner_of_its_block(harness, note, ran):
    def say_goodbye():
        operations.close_owner("acme", actor="ada")
        note.enqueue("farewell")

    with pytest.raises(UsageError, match="even_if_closed"), transaction.atomic(), owned_by("acme"):
        transaction.on_commit(say_goodbye)
    with transaction.atomic(), owned_by("acme", even_if_closed=True):
        transaction.on_commit(say_goodbye)
    harness.run_until_idle()
    assert ran == ["farewell"]


@pytest.mark.django_db(transaction=True)
def test_block_finds_its_callbacks_after_a_rollback():
    owners = []

    def put_off():
        transaction.on_commit(lambda: owners.append(current_owner()))

    with transaction.atomic():
        put_off()
        with owned_by("acme"):
            put_off()
            with suppress(KeyError), transaction.atomic():
                put_off()
                raise KeyError
            put_off()
        put_off()
    assert owners == [None, "acme", "acme", None]


def test_cost_of_a_block_does_not_grow_with_the_pending_callbacks(db):
    def count_lines():
        events = []

        def trace(_frame, event, _argument):
            events.append(event)
            return trace

        previous = sys.gettrace()
        sys.settrace(trace)
        try:
            with owned_by("acme"):
                transaction.on_commit(int)
        finally:
            sys.settrace(previous)
        return events.count("line")

    first = count_lines()
    for _ in range(1000):
        transaction.on_commit(int)
    assert count_lines() <= first


def test_captured_callback_of_a_block_still_looks_like_the_original(
    db, django_capture_on_commit_callbacks
):
    callback = partial(print, "farewell")
    with django_capture_on_commit_callbacks() as captured, owned_by("acme"):
        transaction.on_commit(callback)
    assert captured == [callback]
    assert (captured[0].func, captured[0].args) == (print, ("farewell",))


@pytest.mark.django_db(transaction=True)
def test_block_without_an_owner_does_not_lose_the_keyed_job_of_a_callback(note):
    def enqueue():
        with owned_by(None):
            note.options(unique="key", if_duplicate="reject").enqueue()

    with transaction.atomic(), owned_by("acme"):
        transaction.on_commit(enqueue)
    assert list(Job.objects.values_list("owner", flat=True)) == [None]
