"""Which owner a new job gets."""

import asyncio
import sys
import tracemalloc
from contextvars import copy_context
from copy import copy, deepcopy
from importlib import import_module
from types import SimpleNamespace

import pytest
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group, User
from django.db import models, transaction
from django.test.utils import isolate_apps

import backwave_django as backwave
from backwave_django import NOBODY, current_owner, operations, owned_by
from backwave_django.models import Job, Schedule
from tests.jobs.owners.conftest import owner_of, state_of


def owners():
    return set(Job.objects.values_list("owner", flat=True))


@pytest.mark.parametrize(
    ("option", "declared", "block", "expected"),
    [
        ("option", "declared", "block", "option"),
        (None, "declared", "block", "declared"),
        (None, None, "block", "block"),
        (None, None, None, "running"),
        (NOBODY, "declared", "block", None),
        (None, NOBODY, "block", None),
        (None, None, NOBODY, None),
        (current_owner, "declared", "block", "block"),
    ],
)
def test_first_owner_that_is_given_wins(harness, option, declared, block, expected):
    child = backwave.job("owners.child", owner=lambda: declared)(lambda: None)

    @backwave.job("owners.parent")
    def parent():
        with owned_by(block):
            child.options(owner=option).enqueue()

    parent.options(owner="running").enqueue()
    harness.run_until_idle()
    assert Job.objects.get(wire_name="owners.child").owner == expected


def test_every_way_to_start_work_inherits(harness, note):
    @backwave.job("owners.from_loop")
    async def from_loop():
        await asyncio.gather(note.aenqueue(), note.aenqueue_many([()]))

    @backwave.job("owners.start")
    def start(ctx=backwave.context()):
        ctx.gather("parts", [note.s(), note.s()])
        note.enqueue_many([(), ()])
        note.on_commit()
        backwave.enqueue("owners.note")
        backwave.chain(note.s(), backwave.parallel(note.s(), note.s())).enqueue()
        from_loop.enqueue()
        backwave.save_schedule("report", job=note.s(), every="1 hour")

    with owned_by("acme"):
        handle = start.enqueue()
    harness.advance(hours=1)
    assert state_of(handle) == ["succeeded"]
    assert Job.objects.filter(schedule="report").exists()
    assert (Job.objects.count(), owners()) == (14, {"acme"})


def test_call_keeps_the_owner_of_a_block_that_has_ended(harness, note):
    def make_call(owner):
        with owned_by(owner):
            return note.s(str(owner))

    @backwave.job("owners.fan_out")
    def fan_out(ctx=backwave.context()):
        ctx.gather("parts", [make_call("gathered"), make_call(NOBODY)])

    fan_out.options(owner="parent").enqueue()
    make_call("alone").enqueue()
    backwave.parallel([make_call("first"), make_call("second")]).enqueue()
    backwave.save_schedule("report", job=make_call("scheduled"), every="1 hour")
    harness.advance(hours=1)
    assert {job.output: job.owner for job in Job.objects.filter(wire_name="owners.note")} == {
        f'"{NOBODY}"': None,
        **{f'"{name}"': name for name in ("gathered", "alone", "first", "second", "scheduled")},
    }


def test_call_follows_a_block_that_begins_after_it_was_made(note):
    with owned_by("staff"):
        call = note.s()
        with owned_by("acme"):
            assert owner_of(call.enqueue()) == "acme"
    with owned_by("globex"):
        assert owner_of(call.enqueue()) == "globex"


@pytest.mark.parametrize("owner", ["globex", None])
def test_cached_call_follows_the_job_that_enqueues_it(harness, note, owner):
    with owned_by("acme"):
        cached = note.s()

    @backwave.job("owners.on_thread")
    def on_thread():
        cached.enqueue()

    @backwave.job("owners.on_loop")
    async def on_loop():
        await sync_to_async(cached.enqueue)()

    with owned_by(owner):
        on_thread.enqueue()
        on_loop.enqueue()
    harness.run_until_idle()
    assert (Job.objects.count(), owners()) == (4, {owner})


@pytest.mark.parametrize("duplicate", [copy, deepcopy])
def test_copy_of_a_call_keeps_the_owner_of_its_block(note, duplicate):
    with owned_by("acme"):
        call = note.s()
    assert owner_of(duplicate(call).enqueue()) == "acme"


def test_call_keeps_the_mark_of_its_block(harness, note, ran):
    with owned_by("acme"):
        with owned_by("acme", even_if_closed=True):
            call = note.s("farewell")
            operations.close_owner("acme", actor="ada")
        call.enqueue()
    harness.run_until_idle()
    assert ran == ["farewell"]


def test_call_of_a_module_keeps_no_owner_from_the_block_that_imports_it(
    note, tmp_path, monkeypatch
):
    (tmp_path / "lazy_calls.py").write_text("import sys\nCALL = sys.modules['notes'].note.s()")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "notes", SimpleNamespace(note=note))
    with owned_by("acme"):
        import_module("lazy_calls")
    assert owner_of(sys.modules.pop("lazy_calls").CALL.enqueue()) is None


def test_observer_and_rerun_take_the_owner_of_their_job(harness, note):
    @backwave.on_outcome("succeeded", jobs=note)
    @backwave.job("owners.observer")
    def observer(event):
        pass

    handle = note.options(owner="acme").enqueue()
    with owned_by("globex"):
        harness.run_until_idle()
        handle.rerun(actor="ada")
        harness.run_until_idle()
    assert (Job.objects.count(), owners()) == (4, {"acme"})


def test_job_without_an_owner_gets_none_from_the_code_that_runs_it(harness, note):
    parent = backwave.job("owners.parent")(lambda: note.enqueue() and None)
    parent.enqueue()
    with owned_by("acme"):
        harness.run_until_idle()
    assert (Job.objects.count(), owners()) == (2, {None})


def test_context_that_outlives_a_job_loses_its_owner(harness):
    kept = []
    keep = backwave.job("owners.keep")(lambda: kept.append(copy_context()))
    keep.options(owner="acme").enqueue()
    harness.run_until_idle()
    assert kept[0].run(current_owner) is None


def test_saving_a_schedule_without_an_owner_keeps_the_old_one(note):
    def save(owner, every):
        with owned_by(owner):
            backwave.save_schedule("report", job=note.s(), every=every)
        return Schedule.objects.get(name="report").job_owner

    assert [save("acme", 60), save(None, 120), save("acme", 180)] == ["acme"] * 3
    backwave.save_schedule("report", job=note.options(owner=NOBODY).s(), every=120)
    assert not Schedule.objects.get(name="report").job_owner


def test_setting_marks_a_job_type_as_shared(note, settings):
    settings.BACKWAVE = settings.BACKWAVE | {"JOB_OPTIONS": {"owners.note": {"owner": NOBODY}}}
    with owned_by("acme"):
        assert owner_of(note.enqueue()) is None


@pytest.mark.parametrize(
    "owner", [User(pk=42), User(pk="42"), "auth.user:42", " auth.User: 042\u200b", "AUTH.USER:42"]
)
def test_row_has_one_name_however_it_is_spelt(note, owner):
    handle = note.options(owner=owner).enqueue()
    note.options(owner=Group(pk=42)).enqueue()
    assert owner_of(handle) == "auth.user:42"
    assert backwave.find_jobs(owner=owner) == [handle]


@isolate_apps("tests.release.shop")
def test_closing_the_row_of_a_child_model_stops_the_work_of_its_parent_row(harness, note):
    class Customer(models.Model):  # noqa: DJ008
        class Meta:
            app_label = "shop"

    class Company(Customer):  # noqa: DJ008
        class Meta:
            app_label = "shop"

    class Bank(Company):  # noqa: DJ008
        class Meta:
            app_label = "shop"

    with owned_by(Customer(pk=42)):
        handle = note.enqueue()
    operations.close_owner(Bank(pk=42), actor="ada")
    harness.run_until_idle()
    assert state_of(handle) == ["cancelled"]


@isolate_apps("tests.release.shop")
def test_row_with_a_composite_key_is_refused():
    class Seat(models.Model):  # noqa: DJ008
        pk = models.CompositePrimaryKey("row", "number")
        row = models.IntegerField()
        number = models.IntegerField()

        class Meta:
            app_label = "shop"

    with pytest.raises(backwave.InvalidOption, match="composite primary key"):
        owned_by(Seat(row=1, number=2)).__enter__()


@pytest.mark.parametrize(
    ("owner", "message"),
    [
        (42, "must be a model instance"),
        (User(), "has no primary key yet"),
        (User, "must be a model instance"),
        ("", "owner"),
        ("x" * 201, "200"),
        ("auth.usr:42", "did you mean auth.user"),
        ("accounts.user:42", "did you mean auth.user"),
        ("auth.user:forty", "is not a primary key"),
        ("auth.user:", "must end in a primary key"),
        ("acme/auth.user:42", "belongs to no tenant"),
    ],
)
def test_invalid_owner_is_refused_everywhere(note, owner, message):
    for use in (
        lambda: note.options(owner=owner),
        lambda: owned_by(owner).__enter__(),
        lambda: operations.close_owner(owner, actor="ada"),
        lambda: operations.erase_owner(owner, actor="ada"),
        lambda: operations.owner_status(owner),
    ):
        with pytest.raises(backwave.InvalidOption, match=message):
            use()


def test_name_of_a_parameter_is_no_owner(note):
    with pytest.raises(backwave.InvalidOption, match="customer 42 from user 42"):
        backwave.job("owners.named", owner="customer_id")(lambda customer_id: customer_id)
    with pytest.raises(backwave.InvalidOption, match="names a parameter"):
        note.options(owner="text")


def test_job_with_a_unique_key_must_state_its_owner(note):
    keyed = note.options(unique="rates", if_duplicate="allow")
    with owned_by("acme"):
        with pytest.raises(backwave.InvalidOption, match=r"owner=backwave\.current_owner"):
            keyed.enqueue()
        assert not Job.objects.exists()
        assert owner_of(keyed.options(owner=NOBODY).enqueue()) is None
        assert owner_of(keyed.options(unique="own", owner=current_owner).enqueue()) == "acme"


def test_job_type_with_a_key_inherits_through_current_owner(harness):
    @backwave.job("owners.sync", unique=lambda n: f"{n}", if_duplicate="allow", owner=current_owner)
    def sync(n):
        pass

    with owned_by("acme"):
        assert owner_of(sync.enqueue(1)) == "acme"
    assert owner_of(sync.enqueue(2)) is None


POLICIES = [
    *({"if_duplicate": name} for name in ("allow", "reject", "replace", "wait", "supersede")),
    {"debounce": 5},
]


def declare_keyed(ran, policy):
    @backwave.job("owners.keyed", unique="rates", **policy)
    def keyed():
        ran.append("keyed")

    return keyed


@pytest.mark.parametrize("policy", [p for p in POLICIES if "wait" not in p.values()], ids=str)
@pytest.mark.parametrize("other", ["globex", NOBODY])
def test_key_of_another_owner_is_refused(harness, ran, policy, other):
    keyed = declare_keyed(ran, policy)
    first = keyed.options(owner="acme").enqueue()
    with pytest.raises(backwave.InvalidOption, match=r"owner=backwave\.NOBODY"):
        keyed.options(owner=other).enqueue()
    assert list(Job.objects.values_list("id", "state")) == [(first.id, "scheduled")]


@pytest.mark.parametrize("policy", POLICIES, ids=str)
@pytest.mark.parametrize("marks", [(False, True), (True, False)])
def test_marked_work_survives_its_merger_with_a_duplicate(harness, ran, policy, marks):
    keyed = declare_keyed(ran, policy)
    for is_marked in marks:
        keyed.options(owner="acme", even_if_closed=is_marked).enqueue()
    operations.close_owner("acme", actor="ada")
    harness.advance(minutes=1)
    assert ran == ["keyed"]


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    "policy", ["allow", "allow_after_failure", "reject", "reject_after_failure"]
)
def test_second_owner_cannot_repeat_the_work_of_a_key_on_commit(harness, ran, policy):
    pay = declare_keyed(ran, {"if_duplicate": policy})
    pay.options(owner="ada").on_commit()
    with pytest.raises(backwave.InvalidOption, match="another owner"), transaction.atomic():
        pay.options(owner="bob").on_commit()
    harness.run_until_idle()
    assert ran == ["keyed"]


@pytest.mark.parametrize("method", ["enqueue", "on_commit"])
def test_line_may_have_several_owners(harness, note, ran, method):
    for owner, delay in (("acme", 60), ("globex", 0), ("initech", 0)):
        in_line = note.options(owner=owner, unique="line", if_duplicate="wait", delay=delay)
        getattr(in_line, method)(owner)
    operations.close_owner("globex", actor="ada")
    harness.advance(minutes=1)
    assert ran == ["acme", "initech"]


@pytest.mark.parametrize("length", [5, 203, 215, 222, 240])
def test_search_by_key_finds_a_job_under_its_fallback_key(harness, note, length):
    key = "k" * length
    handles = []
    for owner, unique in (("acme", key), ("globex", key), ("a", f"{key}2"), ("b", f"{key}2")):
        keyed = note.options(owner=owner, unique=unique, if_duplicate="replace", delay=60)
        handles.append(keyed.on_commit())
        harness.run_until_idle()
    operations.cancel(backwave.find_jobs(unique_key=key), actor="ada")
    assert state_of(*handles) == ["cancelled", "cancelled", "scheduled", "scheduled"]


def test_huge_owner_is_refused_without_being_parsed(note):
    name = "a" * 5_000_000 + "." + "b" * 5_000_000 + ":1"
    tracemalloc.start()
    try:
        with pytest.raises(backwave.InvalidOption, match=r"^owner=.*must be a string of 1 to"):
            note.options(owner=name)
        assert tracemalloc.get_traced_memory()[1] < 1_000_000
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("option", ["owner", "tags", "about"])
def test_deeply_nested_value_is_refused_by_its_option(note, option):
    nested = []
    for _ in range(100_000):
        nested = [nested]
    with pytest.raises(backwave.InvalidOption, match=f"^{option}"):
        note.options(**{option: {"a": nested}})
