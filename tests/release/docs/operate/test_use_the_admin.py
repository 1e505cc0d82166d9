import re
import shutil
import subprocess
from importlib.resources import files

import pytest
from django.contrib import admin
from django.template import engines
from django.urls import reverse
from django.utils import timezone

import backwave_django as backwave
from testproject.shop.models import Customer, Order
from tests.admin.conftest import confirm_action
from tests.release.docs.pages import Guide, assert_shows, manage

GUIDE = Guide("operate/use-the-admin.md")


def test_order_shows_its_jobs(project, monkeypatch, rf, admin_user):
    monkeypatch.delitem(admin.site._registry, Order)
    project.module("shop.models", Order=Order)
    jobs = project.run(GUIDE.block("def send_receipt"))
    project.run(GUIDE.block("class OrderAdmin"))
    customer = Customer.objects.create(email="ada@example.com")
    Order.objects.create(pk=42, customer=customer, placed_at=timezone.now())
    handle = jobs.send_receipt.enqueue(42, "de")
    request = rf.get("/")
    request.user = admin_user
    assert (
        str(handle.id) in admin.site.get_model_admin(Order).change_view(request, "42").render().text
    )
    assert [each.id for each in backwave.find_jobs(about="shop.order:42")] == [handle.id]


def test_fingerprint_selects_the_jobs_of_a_failure(failed_mail, settings):
    settings.BACKWAVE = {}
    failures, requeue = GUIDE.command("backwave_failures"), GUIDE.command("--fingerprint")
    output = manage(failures)
    (shown,), (real,) = (re.findall(r"\b[0-9a-f]{16}\b", text) for text in (failures.shown, output))
    assert_shows(re.sub(" +", " ", failures.shown.replace(shown, real)), re.sub(" +", " ", output))
    assert_shows(requeue.shown, manage(requeue, replace={shown: real}))


def test_index_shows_the_dashboard(failed_mail, rf, admin_user):
    source = GUIDE.text.partition("```html+django\n")[2].partition("```")[0]
    request = rf.get("/admin/")
    request.user = admin_user
    page = engines["django"].from_string(source).render(admin.site.each_context(request), request)
    assert "SMTPServerDisconnected" in page


def test_support_reads_and_requeues_failed_jobs(project, failed_mail, client, django_user_model):
    project.run(GUIDE.block('name="Support"'))
    support = project.run(GUIDE.block('name="Support"')).support  # Running it again is harmless.
    user = django_user_model.objects.create_user("sam", is_staff=True)
    user.groups.add(support)
    client.force_login(user)
    others = {name for name in user.get_all_permissions() if not name.startswith("backwave.view_")}
    assert others == {"backwave.requeue_job", "backwave.dismiss_job"}
    failures = client.get(reverse("admin:backwave_failuregroup_changelist"))
    assert "SMTPServerDisconnected" in failures.text
    job = failed_mail[0]
    page = client.get(reverse("admin:backwave_job_change", args=[job.id])).text
    assert "Traceback" in page
    assert "Delete job" not in page
    (requeue_url,) = set(re.findall(r'"(/[^"]*/requeue/[^"]*)"', page))
    confirm_action(client, requeue_url)
    assert job.refresh().state == "scheduled"


@pytest.mark.skipif(not shutil.which("msginit"), reason="needs GNU gettext")
def test_project_translates_a_page(failed_mail, admin_client, settings, tmp_path):
    template = files("backwave_django") / "locale/backwave.pot"
    script = GUIDE.block("msginit", "sh").replace("PATH/TO/backwave.pot", str(template))
    *create, compile_catalogue = script.splitlines()
    subprocess.run(["/bin/sh", "-ec", "\n".join(create)], cwd=tmp_path, check=True)
    catalogue = tmp_path / "backwave_locale/de/LC_MESSAGES/django.po"
    text = catalogue.read_text(encoding="utf-8")
    text = text.replace('"Dismiss jobs"\nmsgstr ""', '"Dismiss jobs"\nmsgstr "Aufträge schließen"')
    text = text.replace(
        '"%(count)s jobs"\nmsgstr[0] ""\nmsgstr[1] ""',
        '"%(count)s jobs"\nmsgstr[0] "%(count)s Auftrag"\nmsgstr[1] "%(count)s Aufträge"',
    )
    catalogue.write_text(text, encoding="utf-8")
    subprocess.run(["/bin/sh", "-ec", compile_catalogue], cwd=tmp_path, check=True)
    settings.LOCALE_PATHS = [tmp_path / "backwave_locale"]
    settings.LANGUAGE_CODE = "de"
    failures = reverse("admin:backwave_failuregroup_changelist")
    page = admin_client.get(failures).text
    assert "Aufträge schließen…" in page
    assert "2 Aufträge<" in page
    assert "First seen" in page
    failed_mail[0].dismiss(actor="ada")
    assert "1 Auftrag<" in admin_client.get(failures).text
