"""Each recipient gets a mail once, or an operator can see why not."""

import json
import socket
from collections import Counter
from datetime import timedelta

import pytest
import time_machine
from anymail.exceptions import AnymailCancelSend
from anymail.signals import post_send, pre_send
from cryptography.fernet import Fernet
from django.contrib.auth.models import Permission, User
from django.core import mail
from django.core.mail.backends.smtp import EmailBackend as SMTPBackend
from django.db import transaction
from django.urls import reverse
from django.utils import timezone
from hypothesis import example, given
from hypothesis import strategies as st

import backwave_django as backwave
from backwave_django.jobs.observers import observers
from backwave_django.mail import EmailBackend
from backwave_django.mail import smtp as our_smtp
from backwave_django.mail.backend import get_delivery_backend
from backwave_django.models import Checkpoint, Job
from backwave_django.testing import Harness
from tests.mail.conftest import (
    DROP_CONNECTION,
    SMTP_BACKEND,
    example_budget,
    running_smtp_server,
    send_through_jobs,
)
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until

#: The server takes the mail, but its answer does not arrive.
LOST = "lost"
#: The replies of RFC 5321, 4.3.2, and 530 of RFC 4954.
RCPT = (250, 251, 450, 451, 452, 455, 421, 503, 530, 550, 551, 552, 553, 555, DROP_CONNECTION)
MAIL = (250, 250, 250, 451, 452, 455, 421, 530, 550, 552, 553, 555, DROP_CONNECTION)
DATA = (250, 250, 250, 450, 451, 452, 421, 550, 552, 554, DROP_CONNECTION, LOST)
PEOPLE = [f"p{number}@example.org" for number in range(10)]


class Scripted:
    """Answers by a script, and then accepts. Keeps its own account of each recipient."""

    def begin(self, script):
        self.script = {key: list(each) for key, each in script.items() if key != "most"}
        self.most = script.get("most", 100)
        self.copies, self.lost, self.last = Counter(), Counter(), {}
        self.settled, self.faults, self.offers = set(), [], []

    def answer(self, server, key, addresses, *, default=250, temporary=()):
        code = self.script[key].pop(0) if self.script.get(key) else default
        if code in {DROP_CONNECTION, LOST}:
            server.transport.abort()
        elif code >= 400:
            self.last |= dict.fromkeys(addresses, f"{code} because of {key}")
            if code >= 500 and code not in {530, *temporary}:
                self.settled.update(addresses)
        return code, f"{421 if code in {DROP_CONNECTION, LOST} else code} because of {key}"

    async def handle_MAIL(self, server, _session, envelope, address, _options):  # noqa: N802
        code, reply = self.answer(server, "MAIL", set(self.people) - self.settled)
        if code == 250:
            envelope.mail_from = address
            self.offers.append([])
        return reply

    async def handle_RCPT(self, server, _session, envelope, address, _options):  # noqa: N802
        if address in self.settled:
            self.faults.append(f"{address} was offered again")
        self.offers[-1].append(address)
        if len(envelope.rcpt_tos) >= self.most:
            return "452 too many recipients"
        code, reply = self.answer(server, address, [address], temporary=[552])
        if code in {250, 251}:
            envelope.rcpt_tos.append(address)
        return reply

    async def handle_DATA(self, server, _session, envelope):  # noqa: N802
        code, reply = self.answer(server, "DATA", envelope.rcpt_tos)
        if code in {250, LOST}:
            self.copies.update(envelope.rcpt_tos)
            (self.settled if code == 250 else self.lost).update(envelope.rcpt_tos)
        return reply

    async def handle_QUIT(self, server, _session, _envelope):  # noqa: N802
        return self.answer(server, "QUIT", [], default=221)[1]


@pytest.fixture
def server(settings):
    with running_smtp_server(Scripted()) as found:
        send_through_jobs(settings, SMTP_BACKEND, host="127.0.0.1", port=found.port)
        yield found


def send(server, harness, people, script):
    Job.objects.all().delete()
    server.people = people
    server.begin(script)
    message = mail.EmailMessage("Hello", "", "shop@example.org", people[:2], bcc=people[2:])
    message.merge_data = {people[0]: {"day": "Monday"}}
    message.send()
    harness.advance(hours=3)
    return Job.objects.get()


def replies(codes):
    return st.lists(st.sampled_from(codes), max_size=3) | st.sampled_from(codes).map(
        lambda code: [code] * 9
    )


SCRIPTS = st.fixed_dictionaries(
    {},
    optional={
        **dict.fromkeys(PEOPLE[:4], replies(RCPT)),
        "MAIL": replies(MAIL),
        "DATA": replies(DATA),
        "QUIT": replies((221, 421, 500, DROP_CONNECTION)),
        "most": st.integers(1, 3),
    },
)


@pytest.mark.long
@example_budget(60)
@given(count=st.integers(1, 5), script=SCRIPTS, from_beginning=st.booleans())
@example(count=2, script={PEOPLE[0]: [552]}, from_beginning=False)
@example(count=2, script={PEOPLE[0]: [450] * 9}, from_beginning=True)
def test_any_dialogue_serves_each_recipient_once_or_says_why_not(
    server, harness, count, script, from_beginning
):
    people = PEOPLE[:count]
    job = send(server, harness, people, script)
    assert server.faults == []
    served = {each for each in people if server.copies[each] > server.lost[each]}
    waiting = set(people) - server.settled
    assert job.state == ("succeeded" if served and not waiting else "dead_lettered")
    assert not waiting or job.run == 8, "gave up on a temporary refusal"
    output = json.loads(job.output or "{}")
    refused = {f"{each}: {server.last[each]}" for each in server.settled - served}
    assert set(output.get("refused", ())) == refused
    assert {each.partition(":")[0] for each in output.get("waiting", ())} == waiting
    if job.state == "dead_lettered":
        server.script, server.settled = {}, served
        backwave.JobHandle(job.pk).requeue(from_beginning=from_beginning, actor="ada")
        harness.run_until_idle()
        assert (Job.objects.get().state, server.faults) == ("succeeded", [])
        served = people
    assert server.copies - server.lost == Counter(served)


def test_greylisting_costs_one_retry(server, harness):
    job = send(server, harness, PEOPLE, {each: [450] for each in PEOPLE})
    assert (job.state, job.run, server.copies) == ("succeeded", 2, Counter(PEOPLE))


def test_limit_on_recipients_costs_no_retry(server, harness):
    job = send(server, harness, PEOPLE, {"most": 1})
    assert (job.state, job.run, server.copies) == ("succeeded", 1, Counter(PEOPLE))


def test_permanent_refusal_of_the_sender_ends_the_job(server, harness):
    job = send(server, harness, PEOPLE, {"MAIL": [552]})
    assert (job.state, job.run) == ("dead_lettered", 1)


@pytest.mark.parametrize(
    ("second", "state", "copies"), [(550, "succeeded", 1), (250, "dead_lettered", 0)]
)
def test_requeue_through_another_backend_repeats_no_mail(  # noqa: PLR0917 - a table
    server, harness, settings, second, state, copies
):
    job = send(server, harness, PEOPLE[:2], {PEOPLE[0]: [450] * 9, PEOPLE[1]: [second]})
    send_through_jobs(settings, "django.core.mail.backends.locmem.EmailBackend")
    backwave.JobHandle(job.pk).requeue(actor="ada")
    harness.advance(hours=3)
    assert (Job.objects.get().state, len(mail.outbox)) == (state, copies)


class OneByOne(SMTPBackend):
    def _send(self, message):
        return all(
            super(OneByOne, self)._send(mail.EmailMessage(to=[each]))
            for each in message.recipients()
        )


def test_subclass_that_sends_one_by_one_reaches_everybody_once(server, harness, settings):
    send_through_jobs(settings, f"{__name__}.OneByOne", host="127.0.0.1", port=server.port)
    job = send(server, harness, PEOPLE[:4], {PEOPLE[1]: [450], PEOPLE[2]: [550]})
    assert (job.state, server.faults) == ("succeeded", [])
    assert server.copies == Counter([*PEOPLE[:2], PEOPLE[3]])


@pytest.mark.parametrize("keys", [[], [Fernet.generate_key()]], ids=["plain", "encrypted"])
def test_addresses_and_replies_need_the_permission(server, harness, client, caplog, settings, keys):  # noqa: PLR0917 - fixtures
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": keys}
    job = send(server, harness, PEOPLE[:3], {PEOPLE[0]: [550], PEOPLE[1]: [450] * 9})
    user = User.objects.create_user("ada", is_staff=True)
    client.force_login(user)
    ours = [each for each in caplog.records if each.name.startswith("backwave")]
    assert "example.org" not in str([*map(caplog.handler.format, ours)])
    assert ("example.org" in str([*Checkpoint.objects.values_list("value")])) == (not keys)
    assert ("example.org" in str([*Job.objects.values()])) == (not keys)
    for name, sees in (("view_job", False), ("view_job_sensitive", True)):
        user.user_permissions.add(Permission.objects.get(codename=name))
        page = client.get(reverse("admin:backwave_job_change", args=[job.pk])).text
        assert (PEOPLE[0] in page, "550 because" in page, "450 because" in page) == (sees,) * 3


def test_retry_keeps_the_date(smtp, harness):
    smtp.replies = ["451 busy"]
    mail.send_mail("Hello", "", None, PEOPLE)
    harness.run_until_idle()
    with time_machine.travel(timezone.now() + timedelta(days=1)):
        harness.advance(hours=1)
    first, second = smtp.offered
    assert first["Date"] == second["Date"]


def test_silent_server_ends_the_attempt(harness, settings, monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        send_through_jobs(settings, SMTP_BACKEND, host="127.0.0.1", port=silent.getsockname()[1])
        assert get_delivery_backend(None).timeout == 30
        monkeypatch.setattr(our_smtp, "TIMEOUT_SECONDS", 0.05)
        mail.send_mail("Hello", "", None, PEOPLE)
        harness.run_until_idle()
    assert Job.objects.values_list("state", "spent").get() == ("scheduled", 1)


@pytest.mark.parametrize(
    ("to", "statuses", "state", "requests"),
    [
        (["rejected@status.test", "invalid@status.test"], [], "dead_lettered", 1),
        (["rejected@status.test", "a@example.org"], [], "succeeded", 1),
        (["failed@status.test"], [], "dead_lettered", 8),
        (["no address"], [], "dead_lettered", 0),
        (["a@example.org"], [422], "dead_lettered", 1),
        (["a@example.org"], [401, 429, 503], "succeeded", 4),
    ],
)
def test_provider_is_asked_again_only_if_that_may_help(  # noqa: PLR0917 - a table
    provider, harness, to, statuses, state, requests
):
    provider.statuses = list(statuses)
    EmailBackend(fail_silently=True).send_messages([mail.EmailMessage(to=to)])
    harness.advance(hours=3)
    job = Job.objects.get()
    assert (job.state, job.run, len(provider.requests)) == (state, requests or 1, requests)
    assert (to[0] in (job.output or "")) == to[0].endswith("@status.test")


@pytest.mark.parametrize(
    ("signal", "error", "state", "requests"),
    [(pre_send, AnymailCancelSend, "cancelled", 0), (post_send, KeyError, "succeeded", 1)],
)
def test_receiver_that_raises_repeats_no_mail(provider, harness, signal, error, state, requests):  # noqa: PLR0917 - as above
    def receiver(**_values):
        raise error

    signal.connect(receiver)
    try:
        mail.send_mail("Hello", "", "shop@example.org", ["a@example.org"])
        harness.advance(hours=3)
    finally:
        signal.disconnect(receiver)
    assert (Job.objects.get().state, len(provider.requests)) == (state, requests)


@pytest.mark.django_db(transaction=True)
def test_mail_that_is_delivered_after_its_timeout_is_not_sent_again(provider):
    def outlast_the_timeout(**_values):
        until(lambda: backwave.current().cancelled)

    mail.send_mail("Hello", "", "shop@example.org", ["a@example.org"])
    post_send.connect(outlast_the_timeout)
    try:
        with RunningNode(QUEUES=["mail"], TIMEOUT=2):
            until(lambda: Job.objects.get().spent == 1)
    finally:
        post_send.disconnect(outlast_the_timeout)
    with Harness() as harness:
        harness.advance(hours=3)
    assert (Job.objects.get().state, len(provider.requests)) == ("succeeded", 1)


def test_observer_does_not_mail_about_its_own_mail(smtp, run, monkeypatch):
    for name, empty in (("_declared", ()), ("_states", frozenset()), ("_matching", {})):
        monkeypatch.setattr(observers, name, empty)

    def refused():
        assert Job.objects.count() < 10
        mail.send_mail("Hello", "", None, ["unknown@example.org"])

    @backwave.on_outcome("dead_lettered")
    @backwave.job("mail.tell", atomic=True)
    def tell(_event):
        transaction.on_commit(refused)

    refused()
    run()
    assert Counter(Job.objects.values_list("wire_name", "state")) == {
        ("backwave.send_mail", "dead_lettered"): 2,
        ("mail.tell", "succeeded"): 1,
    }
