"""Each example of the cheat sheet has the effect that the page describes."""

from datetime import UTC, datetime, timedelta
from unittest.mock import Mock, call

import pytest
from cryptography.fernet import Fernet
from django.contrib import admin
from django.db import connection

import backwave_django as backwave
from backwave_django.conf import get_config
from backwave_django.models import Job
from backwave_django.testing import Harness
from testproject.shop.models import Product
from tests.release.docs.pages import Guide, manage

SHEET = Guide("../reference/cheat-sheet.md")
SATURDAY_NOON = datetime(2031, 3, 1, 12, tzinfo=UTC)


@pytest.fixture
def api():
    return Mock(**{"charge.return_value": "R-1", "ask_for_approval.return_value": None})


@pytest.fixture
def jobs(project, api):
    project.module("orders", api=api)
    project.module("orders.models", Product=Product)
    return project.run(SHEET.block("def send_receipt"))


@pytest.fixture
def run(project, jobs):
    """Run a block with the names of the blocks before it."""
    return lambda block: project.run(f"# orders/jobs.py: add\n{block}")


@pytest.fixture
def harness(db, jobs):
    with Harness(now=SATURDAY_NOON, virtual_now=True, raises=False) as harness:
        yield harness


def first_arguments(function):
    return [each.args[0] for each in function.call_args_list]


def states():
    return sorted(Job.objects.values_list("state", flat=True))


@pytest.mark.django_db(transaction=True)
def test_worker_runs_a_job_after_the_setup(project, jobs):
    configured = project.run(SHEET.block("INSTALLED_APPS"), INSTALLED_APPS=[])
    assert configured.INSTALLED_APPS == ["backwave_django"]
    manage(SHEET.command("migrate"))
    handle = jobs.send_receipt.enqueue(42)
    manage(SHEET.command("runpumps"), "--drain")
    assert handle.refresh().output == "sent"


def test_enqueued_jobs_run_and_have_results(run, harness, api):
    run(SHEET.block("enqueue_many"))
    api.send_receipt.side_effect = [OSError("down"), None, None, None]
    harness.advance(minutes=1)
    assert first_arguments(api.send_receipt) == [42, 43, 44, 42]
    shell = run(SHEET.block("errors ="))
    assert (shell.result, shell.errors, shell.done) == ("sent", ["down"], 0)


def test_delayed_jobs_wait(run, harness):
    run(SHEET.block("due_at="))
    assert [harness.advance(minutes=each) for each in (9, 1, 1429, 1)] == [0, 1, 0, 1]


def test_queue_opens_on_monday_and_starts_the_urgent_job_first(project, jobs, run, settings, db):
    settings.BACKWAVE = project.run(SHEET.block("WINDOWS")).BACKWAVE
    with Harness(now=SATURDAY_NOON) as harness:
        jobs.send_receipt.options(queue="mail").enqueue(1)
        run(SHEET.block("priority=10"))
        assert [harness.advance(days=1), harness.advance(days=1)] == [0, 2]
    assert first_arguments(jobs.api.send_receipt) == [42, 1]


@pytest.mark.parametrize(("error", "attempts"), [(OSError, 5), (ValueError, 1)])
def test_only_the_listed_error_is_retried(run, harness, api, error, attempts):
    api.fetch_prices.side_effect = error
    job = run(SHEET.block("def fetch_prices")).fetch_prices.enqueue().wait(3600)
    assert (job.state, api.fetch_prices.call_count) == ("dead_lettered", attempts)


def test_polling_outlasts_the_attempts_and_giving_up_calls_back(run, harness, api):
    api.label_status.side_effect = ["pending"] * 9 + ["rejected"]
    run(SHEET.block("def fetch_label"))
    run(SHEET.block("def report_failure")).fetch_label.enqueue(42)
    harness.advance(hours=1)
    assert api.notify_support.mock_calls == [
        call({"order_id": 42}, "the carrier has rejected the parcel")
    ]


def test_job_with_a_timeout_gets_its_own_process(run):
    job_type = run(SHEET.block("def render_pdf")).render_pdf
    assert (job_type.own_process, job_type.timeout) == (True, timedelta(minutes=2))


def test_success_blocks_its_key(run, harness):
    welcome = run(SHEET.block("def welcome")).welcome
    welcome.enqueue(1).wait(1)
    assert [welcome.enqueue(each).created for each in (1, 2)] == [False, True]


def test_order_holds_across_a_retry(run, harness, api):
    api.book.side_effect = [OSError, None, None]
    run(SHEET.block("def book")).book.enqueue_many([(7, 1), (7, 2)])
    harness.advance(minutes=1)
    assert first_arguments(api.book) == [1, 1, 2]


def test_jobs_are_superseded_and_cancelled(jobs, run, harness):
    for _ in range(2):
        run(SHEET.block('"supersede"'))
    assert states() == ["cancelled", "scheduled"]
    jobs.handle = jobs.send_receipt.enqueue(1)
    run(SHEET.block("handle.cancel"))
    assert states() == ["cancelled"] * 3


def test_work_of_an_owner_is_cancelled_and_later_erased(run, harness):
    run(SHEET.block("erase_owner"))
    harness.run_until_idle()
    assert states() == ["cancelled"]
    harness.advance(days=30)
    assert (backwave.operations.owner_status("customer 7"), states()) == ("erased", [])


def test_burst_runs_once(run, harness):
    reindex = run(SHEET.block("def reindex")).reindex
    for _ in range(3):
        reindex.enqueue(1)
        assert harness.advance(seconds=4) == 0
    assert harness.advance(minutes=1) == 1


def test_items_share_a_call(run, harness):
    run(SHEET.block("def notify")).notify.enqueue([43])
    assert (harness.advance(seconds=1), states()) == (1, ["succeeded"] * 2)


def test_click_during_a_sync_is_not_lost(run, harness, api):
    sync_stock = run(SHEET.block("def sync_stock")).sync_stock

    def click():
        api.sync.side_effect = None
        sync_stock.enqueue()

    api.sync.side_effect = click
    sync_stock.enqueue()
    assert harness.advance(minutes=1) == 2


def test_lock_lets_a_pump_take_one_job(run, harness):
    run(SHEET.block("def sync_inventory")).sync_inventory.enqueue_many([(), ()])
    assert harness.crash_pump() == 1


@pytest.mark.django_db(transaction=True)
def test_atomic_job_raises_prices_once(run, harness):
    Product.objects.create(sku="TEA", unit_price=1)
    handle = run(SHEET.block("def raise_prices")).raise_prices.enqueue()

    def fail_after_the_write(execute, sql, *arguments):
        result = execute(sql, *arguments)
        if "unit_price" in sql:
            raise OSError
        return result

    with connection.execute_wrapper(fail_after_the_write):
        harness.run_until_idle()
    harness.advance(hours=1)
    assert len(handle.history().attempts) == 2
    assert Product.objects.get().unit_price == 2


def test_retry_does_not_charge_again(run, harness, api):
    api.confirm.side_effect = [OSError, None]
    run(SHEET.block("def pay")).pay.enqueue(42).wait(60)
    assert (api.charge.call_count, first_arguments(api.confirm)) == (1, ["R-1", "R-1"])


def test_interrupted_transfer_is_not_repeated(run, harness):
    transfer = run(SHEET.block("def transfer")).transfer
    for _ in range(2):
        transfer.enqueue(1)
        harness.crash_pump()
        harness.advance(hours=1)
    assert states() == ["dead_lettered"]


def test_429_holds_the_other_jobs_which_then_keep_to_the_rate(jobs, run, harness, api):
    run(SHEET.block("def bill"))
    api.refund.side_effect = [Mock(status_code=429, headers={"Retry-After": "60"}), Mock()]
    run(SHEET.block("def refund")).refund.enqueue(42)
    harness.run_until_idle()
    jobs.bill.enqueue_many([(customer,) for customer in range(15)])
    assert [harness.advance(seconds=each) for each in (59, 1.5, 60)] == [0, 8, 8]


def test_call_waits_for_its_tokens(run, harness, api):
    api.estimate_tokens.return_value = 11 * 3200
    began_at = harness.now
    run(SHEET.block("def summarize")).summarize.enqueue("long").wait(60)
    assert ((harness.now - began_at).seconds, api.summarize.mock_calls) == (10, [call("long")])


def test_tenants_take_turns(run, harness, api):
    run(SHEET.block("def import_row")).import_row.enqueue_many([(1,), (1,), (1,), (2,)])
    harness.run_until_idle()
    assert first_arguments(api.import_row) == [1, 2, 1, 1]


def test_schedules_run_in_their_time_zones(run, transactional_db):
    run(SHEET.block("def nightly"))
    manage(SHEET.command("migrate"))
    with Harness(now=SATURDAY_NOON) as harness:
        run(SHEET.block("save_schedule"))
        harness.advance(days=1)
    hours = [(job.wire_name, job.due_at.hour) for job in Job.objects.order_by("due_at")]
    assert hours == [("orders.send_receipt", 23), ("orders.nightly", 1)]


def test_last_step_reads_the_results_of_its_parents(run, harness, api):
    run(SHEET.block("def collect"))
    harness.run_until_idle()
    assert sorted(first_arguments(api.archive)) == [["sent"], ["sent", "sent"]]


def test_fan_out_finishes_once_its_failed_part_is_requeued(run, harness, api):
    api.send_receipt.side_effect = [backwave.GiveUp("no address"), None, None]
    job = run(SHEET.block("def send_all")).send_all.enqueue([1, 2]).wait(60)
    assert job.requeue(with_parts=True, actor="ada").result == "done"
    assert job.wait(60).output == ["sent", "sent"]


def test_dead_letter_accepts_the_approval_for_its_requeue(run, harness, api):
    api.ask_for_approval.side_effect = backwave.GiveUp
    block = SHEET.block("def fulfil").replace("enqueue(42)", "enqueue(42).wait(5)")
    assert run(block).is_accepted


def test_only_the_approved_order_ships(run, harness, api):
    shell = run(SHEET.block("def fulfil"))
    late = shell.fulfil.enqueue(43)
    assert shell.fulfil.enqueue(44).send("approval", "refused").accepted
    harness.advance(days=5)
    assert (shell.is_accepted, late.send("approval", "approved").accepted) == (True, False)
    assert api.mock_calls == [
        call.ask_for_approval(42),
        call.ask_for_approval(43),
        call.ask_for_approval(44),
        call.ship(42),
    ]


def test_long_job_resumes_with_its_progress(run, harness):
    add_products = run(SHEET.block("def add_products")).add_products
    harness.stop_next(add_products)
    job = add_products.enqueue([str(number) for number in range(501)]).wait(60)
    assert (Product.objects.count(), job.progress.done, job.progress.total) == (501, 501, 501)


def test_job_is_found_by_its_tag(jobs, run, harness):
    jobs.send_receipt.enqueue(1)
    (found,) = run(SHEET.block("newest_first")).jobs
    assert found.history().arguments == {"order_id": 42}


def test_commands_requeue_pause_and_explain(jobs, api, db):
    api.send_receipt.side_effect = [backwave.GiveUp("down"), None]
    with Harness(raises=False) as harness:
        job = jobs.send_receipt.enqueue(42).wait(1)
        manage(SHEET.command("backwave_pause"))
        manage(SHEET.command("backwave_requeue"))
        assert harness.advance(minutes=1) == 0
        assert "paused" in manage(SHEET.command("backwave_why"), replace={"JOB_ID": job.id})
        manage(SHEET.command("backwave_resume"))
        assert job.wait(60).state == "succeeded"


def test_harness_runs_a_delayed_job(run, db):
    run(SHEET.block("import Harness"))
    assert states() == ["succeeded"]


def test_admin_action_starts_a_batch_and_opens_its_page(run, harness, admin_client):
    product = Product.objects.create(sku="TEA", unit_price=1)
    run(SHEET.block("def render_pdf"))
    page = run(SHEET.block("class ProductAdmin")).ProductAdmin(Product, admin.site)
    response = page.publish(None, Product.objects.all())
    assert b"orders.render_pdf" in admin_client.get(response.url).content
    assert backwave.find_jobs(about=product)[0].wait(1).state == "succeeded"


def test_secret_is_not_stored_as_plain_text(run, settings, db):
    settings.BACKWAVE = {"SECRET_KEYS": [Fernet.generate_key().decode()]}
    run(SHEET.block("def sync_shop")).sync_shop.enqueue("open sesame")
    assert "open sesame" not in Job.objects.get().payload


def test_settings_for_alerts_and_retention_are_read(project, settings):
    settings.BACKWAVE = project.run(SHEET.block("ALERTS")).BACKWAVE
    config = get_config()
    assert (config.alerts, config.retention.succeeded) == ("admins", timedelta(days=30))
