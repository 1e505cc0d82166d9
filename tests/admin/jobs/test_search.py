"""Finding jobs by their messages, and by a text in their arguments or errors."""

import json
from uuid import UUID

import pytest
from django.utils import timezone

from backwave_django import monitor
from backwave_django.jobs.payload.codec import encode_call
from backwave_django.jobs.payload.extended_types import Secret
from backwave_django.models import Job, OperatorAction, Outcome
from backwave_django.monitor.jobs import selection
from backwave_django.monitor.messages import merge_error_messages, normalize_error_message
from tests.admin.conftest import checked_html, flash_messages
from tests.support.admin.searches import FAILURES, LIST, found
from tests.support.browser import launch_browser
from tests.support.factories import FailureGroupFactory, JobFactory, OutcomeFactory

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

KEY = UUID("6f1c2b9e-1d7a-4c55-9a3b-0e8d7c6b5a41")


def fail(message):
    failed = {"fingerprint": "ab12", "failed_at": timezone.now(), "run": 1}
    job = JobFactory.create(state="dead_lettered", **failed)
    OutcomeFactory.create(job=job, error_class="requests.HTTPError", message=message)
    return job


def requeue(client, address, **values):
    sent = {"action": "requeue", "everything": "1", "seen": 0, **values}
    return flash_messages(client.post(address, sent, follow=True))


@pytest.fixture
def outage():
    FailureGroupFactory.create(fingerprint="ab12")
    lost = [fail(f"404 Not Found for url: https://a.example/{n}") for n in range(3)]
    return lost, [fail(f"503 Unavailable for url: https://b{n}.example/") for n in range(12)]


@pytest.mark.parametrize(
    ("form", "values", "kinds"),
    [
        ("order {} not found", (7, 404, 15034, "INV-7-3", KEY), 1),
        ("cannot reach {}", ("10.0.0.1:443", "a@b.example", "http://x/y?z", "0x7f3a"), 1),
        ("timed out at {}", ("2027-03-01T14:30:00+01:00", "14:30", "503.2"), 1),
        ("the provider said {}", (404, 429, 503), 3),
        ("Shipment {} is lost", (404, 503, 77, 15034), 1),
        ("Stripe {}", (401, 503), 2),
        ("Stripe {} while charging", (401, 503), 2),
        ("Mailgun {}: rejected", (401, 503), 2),
        ("Mailgun {} on send", (401, 503), 2),
        ("no parcel={}", (404, 503, 77), 1),
        ("Stripe {}", ("404 Not Found", "410 Not Found", "550 5.1.1", "551 5.1.1"), 4),
        ("{0} {0}, HTTP {0}, SMTP {0}", (450, 550), 2),
        ("request failed: {}", (404, 503), 2),
        ("Stripe returned {}", (404, 503), 2),
        ("<Response [{}]>", (404, 503), 2),
        ("'{}'", ("address1", "address2", "ord4711", "ord4712"), 3),
        ('null value in column "{}"', ("address1", "address2", "line_1", "line_2"), 4),
        ("NOT NULL constraint failed: shop_order.{}", ("address1", "address2"), 2),
        ("{{'{}': ['This field is required.']}}", ("address1", "address2"), 2),
        ("user '{}' is locked", ("bob1", "bob2"), 1),
        ("{}", ("Error code: 131026", "Error code: 131047", "HTTP503", "http_401"), 4),
        ("<Order object ({})> is locked", (412, 77), 1),
        ("host='{0[0]}' on {0[1]}", [("a.fr", "Jan 31, 10:00 AM"), ("b.nl", "Feb 1, 1:00 PM")], 1),
        ("订单{}", ("9001不存在", "9002不存在", "9008已支付"), 2),
        ("注文ORD-{}", ("1がありません", "2がありません", "3は支払い済みです"), 2),
        ("주문{}", ("9001없음", "9002없음", "9008결제됨"), 2),
        ("คำสั่ง{}", ("9001ไม่พบ", "9002ไม่พบ", "9008ชำระแล้ว"), 2),
        ("用户{}", ("a@b.example不存在", "c@d.example不存在", "a@b.example已锁定"), 2),
        ("服务器返回{}错误", (404, 503), 2),
        ("[Errno {}] failed", (104, 111), 2),
        ("SQLSTATE {}", (40001, "40P01", 23505), 3),
        ("({}, 'refused')", (1205, 1213), 2),
    ],
)
def test_messages_differ_by_codes_and_not_by_ids(form, values, kinds):
    assert len({normalize_error_message(form.format(value)) for value in values}) == kinds


def test_jobs_of_one_message_are_listed_and_requeued(admin_client, outage):
    checked_html(page := admin_client.get(FAILURES))
    common, rare = page.context["errors"][0].failures[0].messages
    assert (common.number, common.text, rare.number) == ("12", "503 Unavailable for url: …", "3")
    assert admin_client.get(rare.jobs_url).context["cl"].result_list == outage[0][::-1]
    assert requeue(admin_client, common.jobs_url) == ["Requeued 12 jobs."]
    assert set(Job.objects.filter(state="dead_lettered")) == set(outage[0])


def test_trial_begins_with_the_commonest_message(admin_client, outage):
    requeue(admin_client, f"{LIST}?fingerprint=ab12", number="10")
    assert set(Job.objects.filter(state="scheduled")) == set(outage[1][:10])


def test_search_finds_what_pages_show_and_no_secret(admin_client):
    call = {"order": "INV-7-3", "to": "Müller Иван", "note": '5% a_b "x" C:\\d', "n": 4711}
    call |= {"uuid": KEY.hex, "api_key": "hunter2", "card": Secret("cipher")}
    job = JobFactory.create(payload=encode_call((), call, message="envelope"))
    long = JobFactory.create(payload=encode_call(["x" * 5_000 + "needle"], {}))
    plain = JobFactory.create(payload=encode_call(["Ärger 50 axb", 147110], {}))
    failed = fail("503 Unavailable")
    envelope = json.dumps({"headers": {"kwargsrepr": "{'to': 'Zoë'}"}, "body": "gAQ="})
    pickled = JobFactory.create(payload=encode_call((), {}, message=envelope))
    terms = (" inv-7-3\n", 'order="INV-7-3"', "MÜLLER иван", "5%", "a_b", '"x" C:\\d', "4711", KEY)
    expected = {str(term): [job] for term in terms} | {"NEEDLE": [long], "äRGER": [plain]}
    expected |= {"503": [failed], "httperror: 503": [failed], "ZOË": [pickled]}
    expected |= {term: [] for term in ("hunter2", "cipher", "envelope", "kwargs")}
    assert {term: found(admin_client, term) for term in expected} == expected
    assert monitor.find_jobs({"search": "müller"}, now=timezone.now()) == [job.pk]
    assert monitor.find_jobs({"search": "****"}, now=timezone.now()) == []


@pytest.mark.parametrize(
    ("term", "same", "others"),
    [
        ("ORD-41", "ORD-41", ["ORD-410", "ORD-41b", "XORD-41", "X-ORD-41", "ORD-41-b", "ORD-41_2"]),
        ("ORD-41", "see\nORD-41.", []),
        ("ORD-41", "订单ORD-41失败", []),
        ("AB123456", "AB123456", ["AB1234567", "CAB123456"]),
        ("41", "INV-0041", ["41b", "41-2", "7-41", "A741"]),
        ("2027-03-01", "2027-03-01T14:30", ["2027-03-011"]),
        ("timeout", "ReadTimeout", []),
        ("lost ORD-41", "ORD-41 is lost", ["lost ORD-41b", "ORD-41"]),
        ('"is lost" parcel', "parcel is lost", ["lost is parcel"]),
        ("order 41", "order 41", ["order 7, amount 41", "order=7, amount=41"]),
        ("order: 41 failed", "order: 41 failed", ["order: 7 failed, amount: 41"]),
        ("to=6f1c2b9e", str(KEY), ["6f1c2b9e1"]),
        ("to=ORD-41", "ORD-41", ["ORD-410", "ORD-41-2", "ORD-41b"]),
        ("2026-0041", "2026-0041", ["2026-00410", "12026-0041"]),
        ("INV-7-3", "INV-7-3", ["INV-7-3-1"]),
        ("57", "57", ["9.57", "57.5", "10:57:00"]),
        ("41-B", "41-B", ["141-B"]),
        ("ann@example.com", "<ann@example.com>.", ["joann@example.com", "ann@example.com.au"]),
        ("ann@example.com", "id,mail\nann@example.com,Ann", ["jo.ann@example.com"]),
        ("ann@example.com", "请联系ann@example.com谢谢", []),
        ("ann@example.com", "https://shop.example/?to=ann%40example.com", []),
        ("tann@example.com", "tann@example.com", ["7\tann@example.com"]),
        ("5521", "tenant7:5521", []),
        ("503", "INV503", ["9f1c2b7e-a503-4d2e-9a3b-0e8d7c6b5a41", "0e8d7c503b5a41"]),
        ("6f1c2b9e1", KEY.hex, []),
    ],
)
def test_search_for_one_order_finds_no_other(term, same, others):
    job, *_ = (JobFactory(payload=encode_call((), {"to": each})) for each in (same, *others))
    failed, *_ = (fail(f"to={each}") for each in (same, *others))
    assert set(monitor.find_jobs({"search": term}, now=timezone.now())) == {job.pk, failed.pk}


@pytest.mark.parametrize("term", ['n=3, kind="decl"', "kind='decl'", "ids=[9001,9002]", "O'Brien"])
def test_search_finds_arguments_as_the_list_or_python_writes_them(term):
    call = {"n": 3, "kind": "decl", "ids": [9001, 9002], "name": "O'Brien"}
    job = JobFactory(payload=encode_call((), call))
    assert monitor.find_jobs({"search": term}, now=timezone.now()) == [job.pk]


@pytest.mark.parametrize(
    ("term", "same", "other"),
    [
        ("name=Acme", {"name": "Acme"}, {"name": "Acme Corp"}),
        ("name=Acme Corp", {"name": "Acme Corp"}, {"name": "Acme Corp Ltd"}),
        ("name=Acme", {"name": ["Bolt", "Acme"]}, {"name": ["Bolt"], "to": ["x", "Acme"]}),
        ("ids=9002", {"ids": [9001, 9002]}, {"ids": [19002], "n": 9002}),
        ("ids=[1, 2]", {"ids": [1, 2]}, {"ids": [1, 5, 2]}),
        ("order 41", {"amount": 7, "order_id": 41}, {"order": 7, "amount": 41}),
        ("acme 41", {"to": "Acme", "n": 7, "order": 41}, {"to": "Bolt", "order": 41}),
        ('c=1, a="b c"', {"a": "b c", "c": 1}, {"a": "b", "c": 1}),
        ('"a": "b"', {"a": "b"}, {"a": "c", "d": "b"}),
    ],
)
def test_search_tells_arguments_apart(term, same, other):
    job, _other = (JobFactory(payload=encode_call((), call)) for call in (same, other))
    assert monitor.find_jobs({"search": term}, now=timezone.now()) == [job.pk]


def test_words_of_a_search_may_be_in_the_arguments_and_in_the_error():
    line = "503 Server Error: can't reach url: https://a.example/v2?id=7 (host='a', port=443)"
    job, _other = fail(line), fail("404 Not Found")
    Job.objects.update(payload=encode_call((), {"order": 4711}))
    for term in ("4711 unreached", ",,", '""'):
        assert monitor.find_jobs({"search": term}, now=timezone.now()) == []
    for term in ("4711 reach", "httperror 4711 503", f"requests.HTTPError: {line}"):
        assert monitor.find_jobs({"search": term}, now=timezone.now()) == [job.pk]


def test_requeue_of_a_failure_says_that_it_has_several_messages(admin_client, outage):
    address = f"{LIST}?type={outage[0][0].wire_name}&fingerprint=ab12&state=dead_lettered"
    sent = {"action": "requeue", "everything": "1"}
    assert "have 2 different error messages" in checked_html(admin_client.post(address, sent))
    Outcome.objects.update(message="503 Unavailable")
    assert "different error messages" not in checked_html(admin_client.post(address, sent))


def test_list_shows_messages_only_with_the_permission(admin_client, login_with, outage):
    assert "404 Not Found for url" in checked_html(admin_client.get(LIST))
    assert "Not Found" not in login_with().get(LIST).content.decode()


def test_failures_names_the_causes_behind_one_message(admin_client):
    FailureGroupFactory.create(fingerprint="ab12")
    for cause in ("TimeoutError: slow", "ValueError: bad") * 2:
        chain = f"Traceback (most recent call last):\n  File\n{cause}\n\nRuntimeError: sync failed"
        Outcome.objects.filter(job=fail("sync failed")).update(traceback=chain)
    assert "including TimeoutError, ValueError." in checked_html(admin_client.get(FAILURES))
    assert "all of your search terms" in checked_html(
        admin_client.post(LIST, {"q": "slow bad"}, follow=True)
    )


def test_search_finds_the_cause_of_an_error_but_not_its_code():
    job = fail("sync failed")
    Outcome.objects.update(
        traceback='Traceback (most recent call last):\n  File "a.py", line 1\n    upload()\n'
        "PermissionError: bad certificate\n\nRuntimeError: sync failed\n"
    )
    terms = {"bad certificate": [job.pk], "permissionerror": [job.pk], "upload": []}
    assert {t: monitor.find_jobs({"search": t}, now=timezone.now()) for t in terms} == terms
    assert monitor.find_jobs({"error": "httperror"}, now=timezone.now()) == [job.pk]


def test_a_message_names_the_few_values_that_its_jobs_share():
    hosts = ["api.stripe.com", "api.dhl.com"] * 3
    texts = [f"host='{host}', port=443: order {n} timed out" for n, host in enumerate(hosts)]
    assert (
        merge_error_messages(texts)
        == "host='api.dhl.com | api.stripe.com', port=443: order … timed out"
    )


def test_search_needs_the_permission_to_see_arguments(login_with):
    fail("503 Unavailable")
    client = login_with()
    assert found(client, "Unavailable") == []
    assert "account lacks" in client.get(LIST, {"search": "503"}).context["cl"].problem


def test_term_is_neither_in_urls_nor_in_the_operator_log(admin_client, outage):
    address = admin_client.post(LIST, {"q": "Not Found"})["Location"]
    assert "Found" not in address
    assert requeue(admin_client, address) == ["Requeued 3 jobs."]
    assert OperatorAction.objects.get(target_kind="jobs").before == {"search": "..."}
    assert "type it again" in requeue(admin_client, f"{address}0")[-1]


def test_search_out_of_time_continues_and_no_action_uses_it(admin_client, outage, monkeypatch):
    monkeypatch.setattr(selection, "SEARCH_SECONDS", 0)
    monkeypatch.setattr(selection, "SEARCH_BATCH_SIZE", 4)
    link, seen = "?q=Found", []
    assert "The search got as far as" in checked_html(admin_client.get(LIST + link))
    while link:
        listed = admin_client.get(LIST + link).context["cl"]
        seen, link = seen + listed.result_list, listed.older_link
    assert seen == outage[0][::-1]
    monkeypatch.setattr(selection, "TIMEOUT_SECONDS", -1)
    assert "Nothing was changed" in requeue(admin_client, f"{LIST}?q=Found")[0]


@pytest.mark.django_db(transaction=True)
def test_operator_follows_a_message_and_searches(live_server, admin_client, tmp_path, outage):
    with launch_browser(tmp_path) as page:
        page.log_in(admin_client.cookies, live_server.url)
        page.set_viewport(1280)
        page.open(live_server.url + FAILURES)
        page.save_screenshot(tmp_path / "failures.png", tall=700)
        page.click_and_wait(".bw-messages a")
        assert page.run("document.querySelectorAll('#result_list tbody tr').length") == 12
        page.open(live_server.url + LIST)
        page.run("document.querySelector('[role=search] [name=q]').value = 'not found'")
        page.click_and_wait(".bw-filters button")
        page.save_screenshot(tmp_path / "search.png", tall=700)
        assert page.run("document.querySelectorAll('#result_list tbody tr').length") == 3
        assert "found" not in page.run("location.href")
        assert page.console_errors == []
