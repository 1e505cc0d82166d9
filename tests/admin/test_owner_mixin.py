"""A model's admin shows the status of its rows as owners, and closes, reopens and erases them."""

from html import unescape

import pytest
from django.contrib import admin
from django.contrib.admin.options import ActionLocation
from django.contrib.auth.models import Permission, User
from django.urls import reverse

from backwave_django import operations
from backwave_django.admin import BackwaveOwnerAdminMixin
from backwave_django.models import Job, OperatorAction
from backwave_django.testing import Harness
from testproject.shop.jobs import write_report
from testproject.shop.models import Customer
from tests.admin.conftest import checked_html, flash_messages
from tests.support.admin.forms import Form
from tests.support.admin.job_list import LIST, shown

pytestmark = pytest.mark.django_db

CUSTOMERS = reverse("admin:shop_customer_changelist")


@pytest.fixture
def harness():
    with Harness() as opened:
        yield opened


@pytest.fixture
def ann(harness):
    customer = Customer.objects.create(name="Ann <b>", email="ann@example.com")
    write_report.options(delay=3600).enqueue_many([(customer.pk, 1), (customer.pk, 2)])
    return customer


def page_of(customer):
    return reverse("admin:shop_customer_change", args=[customer.pk])


def action_url(customer, action):
    return reverse("admin:shop_customer_backwave_owner", args=[customer.pk, f"{action}-owner"])


def choose(client, action, *customers):
    chosen = {"action": f"{action}-owner", "_selected_action": [each.pk for each in customers]}
    return client.post(CUSTOMERS, {**chosen, "index": 0}, follow=True)


def test_staff_close_and_reopen_an_owner_on_its_page(admin_client, harness, ann):
    jobs = f"{LIST}?owner=shop.customer%3A{ann.pk}"
    page = checked_html(admin_client.get(page_of(ann)))
    for words in ("Ann &lt;b&gt; is open.", "2 unfinished, 0 finished", jobs):
        assert words in page
    assert action_url(ann, "close") in page
    assert action_url(ann, "reopen") not in page

    first, second = (Form(admin_client, action_url(ann, "close")) for _ in range(2))
    assert "Ann <b> is open. Jobs: 2 unfinished, 0 finished." in first.text
    assert operations.owner_status(ann) == "open"
    assert first.send(reason="left").startswith("Closed Ann &lt;b&gt;. Workers are cancelling")
    assert second.send(reason="left").startswith("Nothing was changed: Ann &lt;b&gt; was closed")
    (entry,) = OperatorAction.objects.all()
    assert (entry.action, entry.source, entry.reason) == ("close", "admin", "left")
    harness.run_until_idle()

    form = Form(admin_client, action_url(ann, "reopen"))
    for _click in range(2):
        page = checked_html(form.post(reason="is back"))
        assert f'<a href="{jobs}&amp;state=cancelled">Show cancelled jobs</a>' in page
        assert "Ann <b>" not in page
    assert len(shown(admin_client.get(f"{jobs}&state=cancelled"))) == 2


def test_erasure_from_the_list_is_confirmed_and_names_each_owner(admin_client, harness, ann):
    bob = Customer.objects.create(name="Bob", email="bob@example.com")
    form = Form(admin_client, CUSTOMERS, choose(admin_client, "erase", ann, bob))
    assert "Ann <b> is open. Jobs: 2 unfinished" in form.text
    assert "Bob is open. Jobs: 0 unfinished" in form.text
    assert "This field is required" in form.send_mistake().text
    assert operations.owner_status(ann) == "open"
    message = form.send(reason="request 881", after="7 days")
    assert message.count("is closed, and will be erased") == 2
    date = f"{operations.owner_status(ann).erase_at:%Y-%m-%d}"
    assert date in checked_html(admin_client.get(page_of(ann)))
    harness.advance(days=7)
    assert not Job.objects.exists()
    assert "Bob was erased" in checked_html(admin_client.get(page_of(bob)))


def test_obstacle_links_to_its_job(admin_client, harness, ann):
    bill = write_report.options(delay=3600, even_if_closed=True).enqueue(ann.pk, 3)
    Form(admin_client, action_url(ann, "erase")).send(reason="request 881", after="0 seconds")
    harness.advance(seconds=5)
    link = f'<a href="{reverse("admin:backwave_job_change", args=[bill.id])}">{bill.id}</a>'
    assert f"Job {link} has not finished." in checked_html(admin_client.get(page_of(ann)))


def test_result_counts_the_owners_that_it_does_not_name(admin_client, harness):
    Customer.objects.bulk_create(Customer(email=f"{n}@example.com") for n in range(101))
    rows = list(Customer.objects.order_by("pk"))  # MySQL returns no keys from a bulk insert.
    refused = choose(admin_client, "close", *rows)
    assert flash_messages(refused) == ["Nothing was changed: select at most 100 rows."]
    operations.close_owner(rows[0], actor="maria")
    message = Form(admin_client, CUSTOMERS, choose(admin_client, "close", *rows[:8])).send(
        reason="x"
    )
    assert message.endswith("Others changed: 2. Others that needed no change: 1.")


@pytest.mark.parametrize(
    ("permission", "allowed"),
    [("view_queue", ()), ("view_job", ()), ("close_owner", ["close"]), ("erase_owner", ["erase"])],
)
def test_each_action_needs_its_own_permission(login_with, ann, permission, allowed):
    client = login_with(permission)
    assert client.get(action_url(ann, "close")).status_code == 403
    user = User.objects.get(pk=client.session["_auth_user_id"])
    names = ["change_customer", "delete_customer"]
    user.user_permissions.add(*Permission.objects.filter(codename__in=names))
    page = unescape(client.get(page_of(ann)).text)
    assert ("is open" in page) is (permission != "view_queue")
    assert ("?owner=" in page) is (permission == "view_job")
    for action in ("close", "erase"):
        assert (action_url(ann, action) in page) is (action in allowed)
        assert (f"{action}-owner" in client.get(CUSTOMERS).text) is (action in allowed)
        if action not in allowed:
            values = {"seen": 0, "reason": "x", "after": "1 day", "_selected_action": ann.pk}
            assert client.post(action_url(ann, action), values).status_code == 403
            client.post(CUSTOMERS, {**values, "action": f"{action}-owner"})
    assert operations.owner_status(ann) == "open"


def test_base_that_passes_its_keywords_on_keeps_the_actions_of_its_form(rf, admin_user):
    @admin.action(location=ActionLocation.CHANGE_FORM)
    def greet(model_admin, request, rows): ...

    class Wrapper(admin.ModelAdmin):
        def get_actions(self, request, **kwargs):
            return super().get_actions(request, **kwargs)

    class CustomerAdmin(BackwaveOwnerAdminMixin, Wrapper):
        actions = (greet,)

    request = rf.get(CUSTOMERS)
    request.user = admin_user
    model_admin = CustomerAdmin(Customer, admin.site)
    assert list(model_admin.get_actions(request, ActionLocation.CHANGE_FORM)) == ["greet"]


@pytest.mark.filterwarnings("ignore:Overriding get_actions")
def test_base_may_have_the_old_signature_of_get_actions(rf, admin_user, ann):
    class WithoutDeletion(admin.ModelAdmin):
        def get_actions(self, request):
            actions = super().get_actions(request)
            del actions["delete_selected"]
            return actions

    class CustomerAdmin(BackwaveOwnerAdminMixin, WithoutDeletion): ...

    request = rf.get(CUSTOMERS)
    request.user = admin_user
    model_admin = CustomerAdmin(Customer, admin.site)
    page = model_admin.changelist_view(request).rendered_content
    assert ('value="close-owner"' in page, "delete_selected" in page) == (True, False)
    assert "is open." in model_admin.change_view(request, str(ann.pk)).rendered_content
