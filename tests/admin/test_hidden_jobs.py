"""Pages that list related jobs show no data of those that ``JobAdmin.get_queryset`` hides."""

import pytest
from django.contrib.admin.sites import AdminSite, all_sites
from django.core.exceptions import PermissionDenied
from django.template import RequestContext, Template
from django.test import RequestFactory
from django.urls import reverse
from django.utils import timezone

import backwave_django as backwave
from backwave_django.admin import JobAdmin
from backwave_django.models import Job
from backwave_django.testing import Harness
from testproject.shop.models import Customer, Order

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def _hide_payroll(monkeypatch):
    get_queryset = JobAdmin.get_queryset
    monkeypatch.setattr(
        JobAdmin,
        "get_queryset",
        lambda self, request: get_queryset(self, request).exclude(queue="payroll"),
    )


@backwave.job("tests.hidden.pay")
def pay(name):
    raise backwave.GiveUp(f"no account for {name}")


@backwave.job("tests.hidden.pay_later")
def pay_later(name, ctx=backwave.context()):
    ctx.progress(1, 2, f"waiting for {name}")
    raise backwave.Snooze(3600)


def calls(job_type=pay, **options):
    return [
        job_type.options(**options).s("Shown Sam"),
        job_type.options(queue="payroll", **options).s("Hidden Hanna"),
    ]


@backwave.job("tests.hidden.pay_all")
def pay_all(ctx=backwave.context()):
    ctx.gather("payments", calls())


def run(enqueue):
    with Harness(raises=False, schedules=False) as harness:
        handle = enqueue()
        harness.advance(seconds=1)
    return handle


def page_of(client, name, key):
    return client.get(reverse(f"admin:{name}_change", args=[key])).text


def test_page_of_a_parent_shows_only_the_ids_of_hidden_parts(admin_client):
    page = page_of(admin_client, "backwave_job", run(pay_all.enqueue).id)
    assert "no account for Shown Sam" in page
    assert "Hanna" not in page
    assert page.count("GiveUp</strong>") == 1
    assert str(Job.objects.get(queue="payroll").pk) in page


@pytest.mark.parametrize(("job_type", "text"), [(pay, "no account"), (pay_later, "waiting")])
def test_page_of_a_workflow_shows_no_data_of_hidden_jobs(admin_client, job_type, text):
    workflow = run(backwave.parallel(*calls(job_type)).enqueue)
    page = page_of(admin_client, "backwave_workflow", workflow.id)
    assert f"{text} for Shown Sam" in page
    assert "Hanna" not in page


def test_page_of_a_row_shows_no_data_of_hidden_jobs_about_it(admin_client):
    customer = Customer.objects.create(name="Ann", email="ann@example.com")
    order = Order.objects.create(number="W-42", customer=customer, placed_at=timezone.now())
    run(backwave.parallel(*calls(about=order)).enqueue)
    page = page_of(admin_client, "shop_order", order.pk)
    assert "no account for Shown Sam" in page
    assert "Hanna" not in page


def test_page_of_a_workflow_asks_no_job_admin_for_a_user_who_may_not_view_jobs(
    login_with, monkeypatch
):
    def refuse(_self, _request):
        raise PermissionDenied

    monkeypatch.setattr(JobAdmin, "get_queryset", refuse)
    workflow = run(backwave.parallel(*calls()).enqueue)
    page = page_of(login_with("view_workflow"), "backwave_workflow", workflow.id)
    assert "tests.hidden.pay" in page


@pytest.mark.parametrize("address", ["/admin/backwave/", "/admin/backwave/failuregroup/"])
def test_pages_about_all_jobs_quote_no_error_if_any_job_may_be_hidden(
    admin_client, monkeypatch, address
):
    run(pay.options(queue="payroll").s("Hidden Hanna").enqueue)
    page = admin_client.get(address).text
    assert "tests.hidden.pay" in page
    assert "Hanna" not in page
    assert "Your account lacks" not in page
    monkeypatch.undo()
    assert "no account for Hidden Hanna" in admin_client.get(address).text


def test_page_of_the_project_quotes_no_hidden_error_to_the_user_of_a_site_without_jobs(
    admin_user, request
):
    class Portal(AdminSite):
        def has_permission(self, request):
            return request.user.is_active

    portal = Portal(name="portal")
    request.addfinalizer(lambda: all_sites.discard(portal))
    run(pay.options(queue="payroll").s("Hidden Hanna").enqueue)
    admin_user.is_staff = False
    page_request = RequestFactory().get("/shop/")
    page_request.user = admin_user
    template = Template("{% load backwave %}{% backwave_overview %}")
    page = template.render(RequestContext(page_request))
    assert "tests.hidden.pay" in page
    assert "Hanna" not in page


def test_user_who_may_not_view_jobs_sees_none_of_their_errors(login_with):
    workflow = run(backwave.parallel(*calls()).enqueue)
    client = login_with("view_workflow", "view_failuregroup", "view_job_sensitive")
    pages = [page_of(client, "backwave_workflow", workflow.id)]
    pages += [client.get(f"/admin/backwave/{path}").text for path in ("", "failuregroup/")]
    for page in pages:
        assert "tests.hidden.pay" in page
        assert "no account" not in page
