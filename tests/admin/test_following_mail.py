"""A row's list of jobs shows the subjects of mails, and summaries say why a job gave up."""

import re

import pytest
from cryptography.fernet import Fernet
from django.contrib.auth.models import Permission
from django.core.mail import EmailMessage
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

import backwave_django as backwave
from backwave_django.models import Job
from testproject.shop.models import Customer, Order
from tests.mail.conftest import harness, smtp  # noqa: F401 - fixtures

pytestmark = pytest.mark.usefixtures("harness", "smtp")

LARGE_BODY = "A line of a long mail.\n" * 10_000


@pytest.fixture
def order(db):
    customer = Customer.objects.create(name="Ann", email="ann@example.com")
    return Order.objects.create(number="W-42", customer=customer, placed_at=timezone.now())


@pytest.fixture
def give_up(order):
    @backwave.job("following.charge")
    def charge(reason, password=""):
        raise backwave.GiveUp(reason + password)

    return lambda *args: charge.options(about=order).enqueue(*args).wait(5)


def mail(order, subject, body="The reset link", to="ann@example.com"):
    message = EmailMessage(subject, body, "shop@example.com", [to])
    message.backwave_about = order
    message.send()


def order_page(client, order):
    response = client.get(reverse("admin:shop_order_change", args=[order.pk]))
    assert 'id="bw-jobs"' in response.text
    return response.text


def headline(client, job):
    page = client.get(reverse("admin:backwave_job_change", args=[job.id])).text
    (text,) = re.findall('<p class="bw-headline">(.*?)</p>', page, re.DOTALL)
    return text


@pytest.mark.parametrize("body", ["The reset link", LARGE_BODY], ids=["small", "large"])
def test_subject_is_shown_as_text(admin_client, order, body):
    mail(order, "Your <b>receipt</b>, 100%s", body)
    page = order_page(admin_client, order)
    assert "Subject: Your &lt;b&gt;receipt&lt;/b&gt;, 100%s<" in page
    assert body[:14] not in page


@pytest.mark.parametrize("body", ["The reset link", LARGE_BODY], ids=["small", "large"])
def test_encrypted_subject_stays_hidden(admin_client, order, settings, body):
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key()]}
    mail(order, "Your receipt", body)
    assert "Subject:" not in order_page(admin_client, order)


@pytest.mark.parametrize("name", ["subject", "message"])
def test_masks_apply_to_the_subject(admin_client, order, settings, name):
    settings.BACKWAVE = {**settings.BACKWAVE, "MASKS": {"HIDE": [name]}}
    mail(order, "Your diagnosis")
    assert "diagnosis" not in order_page(admin_client, order)


def test_damaged_mail_is_listed_without_a_subject(admin_client, order):
    mail(order, "Your receipt")
    Job.objects.update(payload='{"args":[],"kwargs":{"message":{"$uuid":5}}}')
    assert "Subject:" not in order_page(admin_client, order)


def test_rejected_mail_shows_the_reply_of_the_server(admin_client, order):
    mail(order, "Your receipt", to="unknown@example.com")
    job = backwave.JobHandle(Job.objects.get().pk).wait(5)
    assert "550" in headline(admin_client, job)
    assert re.search("Reason: “[^<]*550", order_page(admin_client, order))


def test_reason_is_shown_as_text_without_secrets(admin_client, order, give_up):
    job = give_up("<i>100%s</i> refused: ", "x8Kq2mZp41Lw")
    for text in (headline(admin_client, job), order_page(admin_client, order)):
        assert "The job gave up. Reason: “&lt;i&gt;100%s&lt;/i&gt; refused: ****" in text
        assert "x8Kq2mZp41Lw" not in text


def test_missing_reason_adds_nothing(admin_client, order, give_up):
    assert headline(admin_client, give_up("")).endswith("The job gave up.")
    assert "Reason:" not in order_page(admin_client, order)


@pytest.mark.parametrize("may_see", [True, False])
def test_both_are_sensitive_data(client, django_user_model, order, give_up, may_see):
    names = ["view_order", "view_job", *(["view_job_sensitive"] if may_see else [])]
    user = django_user_model.objects.create_user("sam", is_staff=True)
    user.user_permissions.set(Permission.objects.filter(codename__in=names))
    client.force_login(user)
    mail(order, "Your diagnosis")
    job = give_up("the card has expired")
    page = order_page(client, order)
    assert ("Your diagnosis" in page) is may_see
    assert ("the card has expired" in page) is may_see
    assert ("the card has expired" in headline(client, job)) is may_see


def test_sensitive_texts_need_no_query_per_job(admin_client, order, give_up):
    def count_sensitive_queries():
        with CaptureQueriesContext(connection) as queries:
            order_page(admin_client, order)
        return sum(bool(re.search(r"\b(payload|message)\b", each["sql"])) for each in queries)

    counts = []
    for number in range(4):
        mail(order, f"Receipt {number}")
        give_up(f"refusal {number}")
        counts.append(count_sensitive_queries())
    assert len(set(counts)) == 1
