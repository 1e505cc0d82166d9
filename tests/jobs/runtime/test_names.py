"""The functions of options, and decorators, get the arguments that their authors name."""

# ruff: noqa: ARG005, S106 - The names of parameters are the subject here.

import functools
import inspect
from itertools import permutations, product

import pytest
from cryptography.fernet import Fernet
from django.db import transaction

import backwave_django as backwave
from backwave_django.jobs.runtime.parameters import JobParameters
from backwave_django.models import Job
from backwave_django.testing import Harness

pytestmark = pytest.mark.django_db


def receipt(customer_id, order_id, copies=2, *, gift="card", ctx=backwave.context()):
    return order_id


def with_connection(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function("connection", *args, **kwargs)

    return wrapper


def test_each_receipt_has_its_own_key():
    job = backwave.job(
        "names.receipt",
        unique=lambda order_id: f"receipt:{order_id}",
        if_duplicate="allow_after_failure",
    )(receipt)
    assert [job.enqueue(customer_id=7, order_id=n).created for n in (1, 2, 3)] == [True] * 3


def test_all_functions_of_options_bind_by_name():
    job = backwave.job(
        "names.receipt",
        about=lambda gift, order_id: f"{gift}:{order_id}",
        share=lambda copies: copies,
        limit=backwave.Limit("names:*", 1, by=lambda order_id, *_: order_id),
    )(receipt)
    job.enqueue(7, 1)
    assert Job.objects.values_list("about", "share", "limit_key").get() == (
        "card:1",
        "2",
        "names:1",
    )


@pytest.mark.parametrize(
    "signature",
    ["a, b, c='c'", "a, /, b, *, c='c'", "a, b, /, c='c'", "a, b='b', *rest, c", "a, **more"],
)
def test_any_choice_of_names_gets_these_arguments(signature):
    body = eval(f"lambda {signature}: None")  # noqa: S307 - our own text
    parameters, compared = JobParameters(body, label="body"), 0
    choices = [names for size in (1, 2, 3) for names in permutations("abc", size)]
    for names, stars, count in product(choices, ("", "*, "), range(4)):
        args, kwargs = tuple("abc"[:count]), {name: name for name in "abc"[count:]}
        try:
            body(*args, **kwargs)
        except TypeError:
            continue
        if "rest" in signature and count == 3:
            continue
        function = eval(f"lambda {stars}{', '.join(names)}: ({', '.join(names)},)")  # noqa: S307 - our own text
        call = parameters.select_callback_arguments(function, args, kwargs)
        assert function(*call.args, **call.kwargs) == names
        compared += 1
    assert compared >= 60


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (lambda c, o: (c, o), (7, 1)),
        (lambda _, order_id: order_id, 1),
        (lambda order_id, prefix="p": (order_id, prefix), (1, "p")),
        (lambda order_id, *others: others, (7, 2)),
        (lambda **all_: all_, {"customer_id": 7, "order_id": 1, "copies": 2, "gift": "card"}),
        (functools.partial(lambda kind, order_id: (kind, order_id), "k"), ("k", 1)),
        (abs, 7),
    ],
)
def test_other_names_go_by_position(function, expected):
    call = JobParameters(receipt, label="receipt").select_callback_arguments(
        function, (7,), {"order_id": 1}
    )
    assert function(*call.args, **call.kwargs) == expected


@pytest.mark.parametrize(
    ("function", "message"),
    [
        (lambda order_id, customer: "", "'customer' has no position"),
        (lambda first, copies: "", "'first' has no position"),
        (lambda ctx: "", "cannot use 'ctx'"),
    ],
)
def test_contradiction_is_refused_at_the_declaration(function, message):
    with pytest.raises(backwave.InvalidDeclaration, match=message):
        backwave.job("names.receipt", unique=function, if_duplicate="allow_after_failure")(receipt)


def test_decorator_sees_the_positions():
    seen = set()

    def once(function):
        @functools.wraps(function)
        def wrapper(*args, **kwargs):
            if args not in seen:
                seen.add(args)
                return function(*args, **kwargs)
            return None

        return wrapper

    job = backwave.job("names.once")(once(receipt))
    with Harness():
        assert [job.enqueue(7, n).wait(1).output for n in (1, 2)] == [1, 2]


def test_stored_positions_outlive_another_order_of_parameters():
    def declare(function):
        function.__qualname__ = "reordered"

        @functools.wraps(function)
        def wrapper(*args, **kwargs):
            return function(*args, **kwargs)

        return backwave.job("names.reordered")(wrapper)

    with Harness():
        handle = declare(lambda first, second: None).enqueue(1, 2)
        declare(lambda second, first: {"first": first, "second": second})
        assert handle.wait(1).output == {"first": 1, "second": 2}


def test_option_of_a_shifted_call_needs_names(settings):
    settings.BACKWAVE = {"SECRET_KEYS": [Fernet.generate_key().decode()]}

    def charge(connection, order_id, card):
        return [connection, order_id, card]

    keyed = backwave.job(
        "names.keyed", unique=lambda order_id: f"o{order_id}", if_duplicate="allow_after_failure"
    )
    hidden = backwave.job("names.hidden", secret="card")
    for declare, error in ((keyed, backwave.InvalidDeclaration), (hidden, backwave.WrongArguments)):
        job = declare(with_connection(charge))
        with pytest.raises(error, match="by name"):
            job.enqueue(1, "visa")
        with Harness():
            assert job.enqueue(order_id=1, card="visa").wait(1).output == ["connection", 1, "visa"]
    assert Job.objects.get(wire_name="names.keyed").unique_key == "o1"
    assert "visa" not in Job.objects.get(wire_name="names.hidden").payload


def test_wrong_call_is_refused_where_the_signature_is_certain():
    declared = with_connection(lambda connection, order_id: None)
    declared.__signature__ = inspect.signature(lambda order_id: None)
    for number, function in enumerate((declared, transaction.atomic(lambda order_id: None))):
        with pytest.raises(backwave.WrongArguments):
            backwave.job(f"names.certain{number}")(function).enqueue(1, 2)


def test_payload_under_a_known_decorator_stays_readable_for_each_release():
    backwave.job("names.atomic")(transaction.atomic(lambda order_id: None)).enqueue(1)
    assert Job.objects.get().payload == '{"args":[],"kwargs":{"order_id":1}}'


def with_tenant(function):
    @functools.wraps(function)
    def wrapper(region, tenant_id, *args, plan="free", **kwargs):
        return function(*args, **kwargs)

    return wrapper


def test_shifted_call_that_happens_to_fit_needs_names_too(settings):
    settings.BACKWAVE = {"SECRET_KEYS": [Fernet.generate_key().decode()]}
    shifted = [
        (with_connection(lambda connection, order_id, express=False: order_id), ()),
        (with_tenant(lambda order_id, a=0, b=0, express=False: order_id), ("eu", 7)),
    ]
    for number, (function, first) in enumerate(shifted):
        keyed = backwave.job(
            f"names.keyed{number}",
            unique=lambda order_id: f"o{order_id}",
            if_duplicate="allow_after_failure",
        )
        hidden = backwave.job(f"names.hidden{number}", secret="order_id")
        for job in (keyed(function), hidden(function)):
            with pytest.raises(backwave.BackwaveError, match="by name"):
                job.enqueue(*first, 41, 1)
        with Harness():
            assert keyed(function).enqueue(*first, order_id=number).wait(1).output == number
            plain = backwave.job(f"names.plain{number}")(function)
            assert plain.enqueue(*first, 41, 1).wait(1).output == 41


def test_options_get_the_arguments_that_a_wrapper_names():
    job = backwave.job(
        "names.tenant", share=lambda tenant_id: tenant_id, about=lambda plan: f"plan:{plan}"
    )(with_tenant(lambda order_id: None))
    job.enqueue("eu", 7, 1)
    job.enqueue("eu", 8, 1, plan="pro")
    assert set(Job.objects.values_list("share", "about")) == {("7", "plan:free"), ("8", "plan:pro")}


def test_wrapper_that_keeps_the_positions_needs_no_names():
    def named(function):
        @functools.wraps(function)
        def wrapper(first, *args, **kwargs):
            print(first, "starts", *args)  # noqa: T201 - a call that is not the function's
            return function(first, *args, **kwargs)

        return wrapper

    def unpacking(function):
        @functools.wraps(function)
        def wrapper(*args, **kwargs):
            first, *args = args
            return function(first, *args, **kwargs)

        return wrapper

    job = backwave.job(
        "names.kept", unique=lambda order_id: f"o{order_id}", if_duplicate="allow_after_failure"
    )
    job(named(unpacking(receipt))).enqueue(7, 1)
    assert Job.objects.get().unique_key == "o1"


def by_ids(function):
    @functools.wraps(function)
    def wrapper(customer_pk, order_pk, *args, **kwargs):
        return function(customer_pk, order_pk, *args, **kwargs)

    return wrapper


def in_tenant(function):
    @functools.wraps(function)
    def wrapper(region, tenant, *args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def passing_on(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def without_wraps(function):
    return lambda *args, **kwargs: function(*args, **kwargs)  # noqa: PLW0108


def adding_without_wraps(function):
    def wrapper(*args):
        return function("connection", *args)

    return wrapper


@pytest.mark.parametrize(
    ("body", "key", "args", "expected"),
    [
        (by_ids(receipt), lambda order_pk: order_pk, "co", "o"),
        (by_ids(receipt), lambda order_pk, *rest: order_pk + rest[0], "co", "oc"),
        (by_ids(receipt), lambda pk, order_pk: pk + order_pk, "co", "co"),
        (passing_on(by_ids(receipt)), lambda *, order_pk: order_pk, "co", "o"),
        (passing_on(in_tenant(receipt)), lambda tenant: tenant, "rtco", "t"),
        (in_tenant(by_ids(receipt)), lambda order_pk, tenant: order_pk + tenant, "rtco", "ot"),
        (without_wraps(receipt), lambda order_id, copies: f"{order_id}{copies}", "co", "o2"),
        (without_wraps(receipt), lambda gift: gift, "co", "card"),
        (without_wraps(receipt), lambda pk: pk, "co", "c"),
        (passing_on(without_wraps(receipt)), lambda order_id: order_id, "co", "o"),
        (without_wraps(passing_on(receipt)), lambda order_id: order_id, "co", "o"),
        (adding_without_wraps(receipt), lambda order_id: order_id, "on", "o"),
        (adding_without_wraps(receipt), lambda copies: copies, "on", "n"),
    ],
)
def test_names_that_the_signature_lacks_get_their_arguments(body, key, args, expected):
    backwave.job("names.unseen", unique=key, if_duplicate="allow_after_failure")(body).enqueue(
        *args
    )
    assert Job.objects.get().unique_key == expected
