"""The contents of a queued mail are masked, while its addresses and subject are not."""

import pytest
from django.contrib.auth.forms import PasswordResetForm
from django.core.mail import send_mail

import backwave_django as backwave
from backwave_django.jobs.ids import new_id
from backwave_django.models import Job
from backwave_django.monitor.jobs.search import SearchFilter
from tests.mail.conftest import SMTP_BACKEND, send_through_jobs
from tests.tools.admin_tour.pages import url

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def _queue_mail(settings):
    send_through_jobs(settings, SMTP_BACKEND)


def test_support_finds_a_password_reset_but_cannot_read_or_search_its_link(
    admin_client, admin_user, settings
):
    templates = {"subject": "Your new password", "body": "https://example.com/r/{{ token }}/"}
    loaders = [("django.template.loaders.locmem.Loader", templates)]
    admin_templates = settings.TEMPLATES
    settings.TEMPLATES = [
        {"BACKEND": admin_templates[0]["BACKEND"], "OPTIONS": {"loaders": loaders}}
    ]
    form = PasswordResetForm({"email": admin_user.email})
    assert form.is_valid()
    form.save("example.com", "subject", "body", html_email_template_name="body")
    settings.TEMPLATES = admin_templates
    job = Job.objects.get()
    token = job.payload.partition("/r/")[2].partition("/")[0]

    for page in ("job_change", "job_download_payload"):
        text = admin_client.get(url(page, job.pk)).text
        assert token not in text
        assert admin_user.email in text
        assert "Your new password" in text
    assert backwave.find_jobs(search=token) == []
    for words in (admin_user.email, "Your new password"):
        assert [each.id for each in backwave.find_jobs(search=words)] == [job.pk]


def test_search_leaves_ten_thousand_other_mails_to_the_database():
    for address in ("other@example.com", "ada@example.com"):
        send_mail("Your receipt", "Thank you.", "shop@example.com", [address])
    other, wanted = Job.objects.order_by("pk")
    fields = {field.attname: getattr(other, field.attname) for field in Job._meta.concrete_fields}
    Job.objects.bulk_create(Job(**fields | {"id": new_id()}) for _ in range(10_000))

    search = SearchFilter(text="ada@example.com", message="", named=None)
    assert [job.pk for job in search.prefilter_in_sql(Job.objects.all())] == [wanted.pk]
    assert [each.id for each in backwave.find_jobs(search="ada@example.com")] == [wanted.pk]
