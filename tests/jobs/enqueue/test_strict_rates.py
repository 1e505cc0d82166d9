"""Strict rates, as authors declare them and operators change them."""

from io import StringIO

import pytest
from django.core.management import CommandError, call_command
from django.core.management.base import SystemCheckError
from django.urls import reverse
from django.utils import timezone

import backwave_django as backwave
from backwave_django import Limit, models, monitor
from tests.admin.conftest import checked_html, confirm_action
from tests.release.docs.conftest import project  # noqa: F401 - It forgets the job types of a test.
from tests.support import factories as f

pytestmark = [pytest.mark.django_db, pytest.mark.usefixtures("project")]


def declare(limit, name="strict.call"):
    return backwave.job(name, limit=limit)(lambda shop: shop)


def set_limit(*arguments):
    call_command("backwave_limit", *arguments, stdout=(out := StringIO()), stderr=StringIO())
    return out.getvalue()


def rate_of(key):
    return str(monitor.read_limit_views([key], clock=timezone.now())[key].rate)


@pytest.mark.parametrize(
    ("options", "hint"),
    [
        ({"rate": "5/second"}, "is required with a rate. With True.*ctx.spend needs False"),
        ({"number": 5, "strict": True}, "applies only to a rate"),
        ({"rate": "1/s", "strict": "no"}, "must be True or False"),
        ({"rate": "2.5/s", "strict": True}, "counts whole starts"),
    ],
)
def test_bad_strict_limit_is_refused(options, hint):
    with pytest.raises(backwave.InvalidOption, match=hint):
        Limit("vendor", **options)


def test_rate_of_a_queue_must_say_whether_it_is_strict(settings):
    settings.BACKWAVE = {"LIMITS": {"default": {"RATE": "5/second"}}}
    with pytest.raises(SystemCheckError, match=r'"STRICT"\].*\s+HINT: Add it.*With True'):
        call_command("check")


def test_job_types_must_agree_on_strictness():
    declare(Limit("vendor", rate="9/day", strict=True), "strict.other")
    with pytest.raises(backwave.InvalidDeclaration, match=r"with 9/day strict by .* 9/day by"):
        declare(Limit("vendor", rate="9/day", strict=False))


def test_operators_rate_stays_strict_until_they_say_otherwise():
    stored = []
    for change in ("--rate=9/day --strict", "--rate=0.5/s", "3", "--no-strict", "--strict"):
        set_limit("--key=vendor", *change.split())
        stored.append(models.Limit.objects.get().rate)
    strict = "1/2 seconds strict"
    assert stored == ["9/day strict", strict, strict, "1/2 seconds", strict]
    set_limit("--key=vendor", "none", "--rate=none")
    assert not models.Limit.objects.exists()


@pytest.mark.parametrize(
    ("arguments", "hint"),
    [
        (["--strict"], "applies only to a rate"),
        (["3", "--rate=none", "--strict"], "applies only to a rate"),
        (["--rate=9/day strict", "--no-strict"], "contradicts"),
        (["--rate=2.5/s", "--strict"], "counts whole starts"),
    ],
)
def test_bad_strict_change_is_refused(arguments, hint):
    with pytest.raises(CommandError, match=hint):
        set_limit("--key=vendor", *arguments)
    assert not models.Limit.objects.exists()


@pytest.mark.parametrize(
    ("target", "key", "hint"),
    [
        ("--key=shop:*", "shop:7", "the code declares a strict rate for shop:"),
        ("--key=shop:7", "shop:7", "the code declares a strict rate for shop:"),
        ("--key=zone:7", "zone:7", r"the pattern zone:\* makes this rate strict"),
        ("--queue=default", "queue:default", 'set "STRICT": False there'),
    ],
)
def test_rate_that_overrides_a_strict_one_is_strict(settings, target, key, hint):
    settings.BACKWAVE = {"LIMITS": {"default": {"RATE": "9/day", "STRICT": True}}}
    declare(Limit("shop:*", rate="9/day", by="shop", strict=True))
    set_limit("--key=zone:*", "--rate=9/day", "--strict")
    assert "Rate limit: 20/day strict." in set_limit(target, "--rate=20/day")
    with pytest.raises(CommandError, match=hint):
        set_limit(target, "--rate=30/day", "--no-strict")
    with pytest.raises(CommandError, match="counts whole starts"):
        set_limit(target, "--rate=2.5/s")
    assert rate_of(key) == "20/day strict"


def test_queue_handle_sets_a_strict_rate_that_the_status_shows():
    backwave.QueueHandle("default").set_limit(rate="9/day", strict=True, actor="ada")
    rates = {each["name"]: each["rate"] for each in backwave.status()["queues"]}
    assert rates["default"] == "9/day strict"


def test_admin_keeps_a_rate_strict_unless_asked(admin_client):
    url = reverse("admin:backwave_limit_set", args=["vendor"])
    add = reverse("admin:backwave_limit_add")
    confirm_action(admin_client, add, key="vendor", rate="9/day", strict="true", reason="quota")
    assert 'value="9/day"' in checked_html(admin_client.get(url))
    confirm_action(admin_client, url, rate="20/day", reason="a larger plan")
    assert rate_of("vendor") == "20/day strict"
    confirm_action(admin_client, url, rate="20/day", strict="false", reason="no quota")
    assert rate_of("vendor") == "20/day"


def test_admin_says_that_the_code_declares_a_strict_rate(admin_client):
    declare(Limit("vendor", rate="9/day", strict=True))
    f.LimitFactory(key="vendor", limit=None, rate="20/day")
    url = reverse("admin:backwave_limit_set", args=["vendor"])
    page = confirm_action(admin_client, url, rate="20/day", strict="false", reason="no quota")
    assert "The code declares a strict rate for vendor" in checked_html(page)
