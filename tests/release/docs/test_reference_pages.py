"""The reference lists every transition, cause, reason and system check that the code has."""

import json
import re
from itertools import product

import pytest

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.monitor.blockers import BlockerKind
from tests.support.core.transitions import TRANSITIONS
from tests.support.paths import ROOT

REFERENCE = ROOT / "docs/reference"


def table_of_states_page(header):
    """Return the rows of a table. Each cell is a list of the names that it has in backticks."""
    table = (REFERENCE / "states.md").read_text().partition(f"{header}\n")[2].partition("\n\n")[0]
    rows = table.splitlines()[1:]
    return [[re.findall(r"`(\w+)`", cell) for cell in row.split("|")[1:-1]] for row in rows]


def find_in_source(pattern):
    paths = (ROOT / "backwave_django").rglob("*.py")
    return {found for path in paths for found in re.findall(pattern, path.read_text())}


def test_transitions_are_those_that_the_audits_enforce():
    documented = {
        pair
        for before, after, _ in table_of_states_page("| From | To | When |")
        for pair in product(before or [None], after)
    }
    assert documented == {(old, new) for old, allowed in TRANSITIONS.items() for new in allowed}


def test_diagram_has_each_state_and_only_real_transitions():
    diagram = (ROOT / "docs/images/states.svg").read_text()
    arrows = re.findall(r'data-from="(\w*)" data-to="(\w+)"', diagram)
    assert {new for _, new in arrows} == set(backwave.JobState)
    assert [(old, new) for old, new in arrows if new not in TRANSITIONS[old or None]] == []


def test_each_cause_is_listed():
    rows = table_of_states_page("| State | Cause | When |")
    assert {cause for _, (cause,), _ in rows} == {cause.value for cause in backwave.Cause}


def test_each_reason_is_listed():
    documented = {code for codes, _ in table_of_states_page("| Code | Meaning |") for code in codes}
    assert documented == find_in_source(r'\bReason\(\s*"(\w+)"') | set(BlockerKind)


def test_each_system_check_has_a_meaning():
    meanings = re.findall(r"(?m)^- `backwave\.(\w+)`: (.*)", (REFERENCE / "checks.md").read_text())
    # A message that is computed comes out of the generator as a bare "…".
    explained = [check_id for check_id, meaning in meanings if re.search(r"[a-z]{4}", meaning)]
    assert sorted(explained) == sorted(find_in_source(r'"(?:backwave\.)?([DIWEC]\d{3})"'))


@pytest.mark.usefixtures("harness")
def test_payload_has_the_shape_that_the_sql_example_searches():
    backwave.job("orders.ship")(lambda order_id: order_id).enqueue(42)
    (searched,) = re.findall(r"payload::jsonb @> '(.*?)'", (REFERENCE / "api.md").read_text())
    assert json.loads(searched).items() <= json.loads(Job.objects.get().payload).items()
