"""A parameter's name or a placeholder in an option works, or gets the right spelling."""

import re
from dataclasses import dataclass

import pytest
from django.core import checks

import backwave_django as backwave
from backwave_django.logs import warn_once
from backwave_django.models import Job

PLACEHOLDERS = [
    "{customer_id}",
    "sync:{customer_id}",
    "sync:{customer_id!s}",
    "sync:{{ customer_id }}",
    "sync:%(customer_id)d",
    "sync:<customer_id>",
    "sync:$customer_id",
]
GUESSES = ["customer_id", " customer_id", "customer_id.pk", "customer_id, region", *PLACEHOLDERS]


@pytest.fixture(autouse=True)
def _fresh_warnings():
    warn_once.cache_clear()


def declare(name="guess.sync", **options):
    def sync(customer_id, region="eu"):
        pass

    return backwave.job(name, **options)(sync)


def hints():
    found = [each for each in checks.run_checks(tags=["backwave"]) if "'guess.sync'" in each.msg]
    return [each.hint for each in found if each.id == "backwave.W077"]


def stored(job, column):
    """Enqueue for three customers, and return the distinct values in a column of their jobs."""
    job.enqueue_many([(1,), (2,), (3,), (3,)])
    return set(Job.objects.filter(wire_name=job.wire_name).values_list(column, flat=True))


def follow(spelling):
    return eval(f"declare('guess.fixed', {spelling})", globals() | {"Limit": backwave.Limit})  # noqa: S307 - our own hint


@pytest.mark.parametrize("guess", [*GUESSES, "sync:{}", "sync:%s"])
def test_unique_is_refused_with_the_spellings_of_both_meanings(db, guess):
    with pytest.raises(backwave.InvalidDeclaration) as caught:
        declare(unique=guess, if_duplicate="allow")
    separate, shared = re.findall(r"pass (unique=.*?)\.(?: For|$)", str(caught.value))
    assert len(stored(follow(f"{separate}, if_duplicate='allow'"), "unique_key")) == 3
    Job.objects.all().delete()
    assert stored(follow(f"{shared}, if_duplicate='allow'"), "unique_key") == {guess}


@pytest.mark.parametrize("guess", GUESSES)
def test_limit_keeps_its_meaning_and_the_check_spells_the_pattern(db, guess):
    assert stored(declare(limit=backwave.Limit(guess, 2)), "limit_key") == {guess}
    (hint,) = hints()
    spelling = re.search(r"limit per .*, pass (.*)\.$", hint)[1].replace("...", "2")
    assert len(stored(follow(f"limit={spelling}"), "limit_key")) == 3


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"tags": {"customer": "customer_id"}}, "options(tags={'customer': customer_id})"),
        ({"tags": {"customer": "{customer_id}"}}, "options(tags={'customer': customer_id})"),
        ({"queue": "region"}, "options(queue=region)"),
        ({"limit": backwave.Limit("customer:{}", 1)}, "pass by="),
    ],
)
def test_check_names_other_literal_guesses(options, advice):
    declare(**options)
    (hint,) = hints()
    assert advice in hint


def test_fixed_strings_get_no_warning(caplog):
    job = declare(
        unique="sync:region",
        if_duplicate="allow_after_failure",
        limit=backwave.Limit("crm", 1),
        tags={"region": "eu"},
    )
    job.options(
        unique='{"region": 1}',
        if_duplicate="allow_after_failure",
        about="customer:7",
        tags={"customer_id": 7},
    )
    assert (hints(), caplog.messages) == ([], [])


def test_about_takes_the_name_of_a_parameter(db):
    assert stored(declare(about="customer_id"), "about") == {"1", "2", "3"}
    with pytest.raises(backwave.InvalidDeclaration, match="would store a secret"):
        declare("guess.secret", about="region", secret=["region"])


@pytest.mark.parametrize("guess", [*PLACEHOLDERS[:2], ("customer_id", "region")])
def test_refused_share_gets_a_spelling_that_works(db, guess):
    with pytest.raises(backwave.InvalidOption) as caught:
        declare(share=guess)
    assert len(stored(follow(caught.value.hint.rpartition(": pass ")[2]), "share")) == 3


@pytest.mark.parametrize(
    ("options", "spelling"),
    [
        ({"limit": backwave.Limit("c:*", 1, by="{customer_id}")}, 'pass by="customer_id"'),
        ({"about": "customer:{customer_id}"}, 'as in about="reference", or a function'),
        ({"secret": "{region}"}, "pass secret=['region']"),
        (
            {"unique": ["customer_id", "region"]},
            'lambda customer_id, region: f"name:{customer_id}:',
        ),
    ],
)
def test_other_refused_guesses_get_their_spelling(options, spelling):
    with pytest.raises(backwave.UsageError, match=re.escape(spelling)):
        declare(**options)


@pytest.mark.parametrize("guess", ["customer_id", "sync:{customer_id}"])
def test_guess_in_the_options_of_an_enqueue_is_logged_once(caplog, guess):
    job = declare()
    for _ in range(2):
        job.options(about=guess, tags={"customer": guess})
    assert [line.rpartition(" as in ")[2] for line in caplog.messages] == [
        "about=str(customer_id)",
        'tags={"customer_id": customer_id}',
    ]


def test_check_spells_the_row_for_the_name_of_a_primary_key(db, admin_user):
    def sync(user_id):
        pass

    backwave.job("guess.sync", about="user_id")(sync)
    (hint,) = hints()
    about = eval(re.search(r"pass about=(.*)\.$", hint)[1], {"User": type(admin_user)})  # noqa: S307 - our own hint
    job = backwave.job("guess.fixed", about=about)(sync).enqueue(admin_user.pk)
    assert [each.id for each in backwave.find_jobs(about=admin_user)] == [job.id]


def test_other_parameter_as_about_gets_no_warning():
    declare(about="region")
    assert hints() == []


def test_spelling_of_a_limit_keeps_its_prefix():
    declare(limit=backwave.Limit("crm:{customer_id}", 2))
    (hint,) = hints()
    assert 'Limit("crm:*", ..., by="customer_id")' in hint


@pytest.mark.parametrize(
    ("key", "meant"),
    [*((guess, "customer_id") for guess in GUESSES), ("sync:{customer.pk}", "customer.pk")],
)
def test_unique_key_of_an_enqueue_that_lacks_its_value_is_refused(db, key, meant):
    job = declare().options(unique=key, if_duplicate="allow_after_failure")
    spelling = re.escape(f'unique=f"guess.sync:{{{meant}}}"')
    for enqueue in (
        lambda: job.enqueue(1),
        lambda: job.enqueue(customer_id=1),
        lambda: job.enqueue_many([(1,), (2,)]),
        lambda: job.on_commit(1),
        lambda: backwave.chain(job.s(1), job.s(2)).enqueue(),
    ):
        with pytest.raises(backwave.InvalidOption, match=spelling):
            enqueue()
    assert not Job.objects.exists()


@pytest.mark.parametrize("text", ["region", "Dear {customer_id}", "/users/{pk}/", "$region"])
def test_unique_key_may_have_any_text_of_an_argument(db, caplog, text):
    job = declare().options(unique=text, if_duplicate="allow")
    assert job.enqueue(text) == job.enqueue(1, region={"texts": [text]})
    assert not caplog.messages


@pytest.mark.parametrize("key", ["region.{}", "region.{}.sync", "region.id.{}", "region.{}:1"])
@pytest.mark.parametrize("regions", [(1, 2), ("eu", "title")])
def test_unique_key_may_have_a_dot_between_a_parameters_name_and_a_value(db, key, regions):
    job = declare()
    for region in regions:
        keyed = job.options(unique=key.format(region), if_duplicate="allow")
        assert keyed.enqueue(7, region).created


@dataclass
class Region:
    code: str


def test_unique_key_that_names_an_attribute_of_an_argument_is_refused(db):
    @backwave.job("guess.typed")
    def sync(region: Region):
        pass

    with pytest.raises(backwave.InvalidOption, match="f-string"):
        sync.options(unique="region.code", if_duplicate="allow").enqueue(Region("eu"))


def test_tag_whose_value_happens_to_be_a_parameters_name_gets_no_warning(caplog):
    job = declare(tags={"level": "region"})
    job.options(tags={"level": "region"})
    assert (hints(), caplog.messages) == ([], [])


@pytest.mark.parametrize(
    ("meaning", "keys"),
    [
        ("If all jobs should share it", {"customer_id"}),
        ("For a limit per customer_id", {"customer_id:1", "customer_id:2", "customer_id:3"}),
    ],
)
def test_hint_spells_both_meanings_of_a_limit_and_each_ends_the_warning(db, meaning, keys):
    declare(limit=backwave.Limit("customer_id", 2))
    (hint,) = hints()
    spelling = re.search(rf"{meaning}, pass (Limit\(.*?\))", hint)[1].replace("...", "2")
    assert stored(follow(f"limit={spelling}"), "limit_key") == keys
    assert not any("'guess.fixed'" in each.msg for each in checks.run_checks(tags=["backwave"]))


def test_limit_without_by_equals_one_that_says_so():
    assert backwave.Limit("crm", 2).by is None
    assert backwave.Limit("crm", 2) == backwave.Limit("crm", 2, by=None)


def test_hint_tells_what_to_do_if_an_id_is_not_a_primary_key(db):
    declare(about="customer_id")
    (hint,) = hints()
    spelling = re.search(r"not a primary key, write (.*?)\. ", hint)[1]
    assert stored(follow(spelling), "about") == {"1", "2", "3"}
