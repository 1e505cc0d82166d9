from unittest.mock import Mock, call

import pytest

from tests.release.docs.pages import Guide

GUIDE = Guide("write/workflows.md")


@pytest.fixture
def jobs(project, harness):
    harness.raises = False
    project.module("orders", bank=Mock(**{"charge.return_value": "R-1"}), warehouse=Mock())
    return project.run(GUIDE.block("def check_out"))


def test_last_step_gets_the_receipt(project, jobs):
    project.type_in(GUIDE.block("check_out(42)", "pycon"))
    jobs.warehouse.pack.assert_called_once_with(42, receipt="R-1")


def test_failure_cancels_later_steps_until_a_retry(jobs, harness):
    jobs.warehouse.has_stock.side_effect = [False, True]
    checkout = jobs.check_out(42)
    harness.run_until_idle()
    assert checkout.refresh().status == "failed"
    assert [step.state for step in checkout.steps.values()] == ["cancelled"] * 2
    checkout.retry(actor="ada")
    harness.run_until_idle()
    assert checkout.refresh().status == "succeeded"


def test_chain_and_parallel_wait_for_all_their_parents(project, jobs, harness):
    jobs.warehouse.has_stock.side_effect = lambda order_id: order_id != 4
    project.run(GUIDE.block("backwave.chain"))
    assert harness.run_until_idle() == 5
    assert jobs.bank.charge.mock_calls == [call(1, idempotency_key="order-1")]


@pytest.mark.parametrize(("in_stock", "state"), [(True, "succeeded"), (False, "cancelled")])
def test_job_waits_for_its_parent(project, jobs, in_stock, state):
    jobs.warehouse.has_stock.return_value = in_stock
    assert project.run(GUIDE.block("options(after=valid)")).paid.wait(1).state == state
