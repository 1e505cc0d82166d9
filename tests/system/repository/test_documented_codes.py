"""Each documented system check, alert code and exit code has a test that asserts that very code."""

import re

import pytest

from backwave_django.monitor.health.alert_rules import ALERT_RULES
from tests.support.management.exit_codes import PROVOCATIONS
from tests.support.paths import ROOT
from tests.system.repository.assertions import assertions_by_test

pytestmark = pytest.mark.ci

CHECK_ID = r"\b[EWI]\d{3}\b"
ABOUT_ALERTS = r"alert|codes\(|\.code\b"
FEATURES = "tests/system/processes/features/"
#: The tests of the exit codes that need real processes or signals.
EXIT_CODE_TESTS = {
    ("runpumps", 0): FEATURES + "test_shutdown.py::test_jobs_that_fail_are_a_clean_end",
    ("runpumps", 1): FEATURES
    + "test_shutdown.py::test_what_cannot_work_is_refused_with_a_sentence",
    ("runpumps", 3): FEATURES + "test_shutdown.py::test_another_environments_name_ends_it_with_3",
    ("runpumps", 4): FEATURES
    + "test_shutdown.py::test_a_job_that_outlives_the_grace_is_free_at_once",
    ("runpumps", 5): FEATURES
    + "test_supervisor.py::test_frozen_child_does_not_hold_up_the_shutdown",
    ("runpumps", 130): FEATURES + "test_shutdown.py::test_a_second_signal_ends_it_now",
    ("runpumps", 143): FEATURES + "test_shutdown.py::test_a_second_signal_ends_it_now",
}


def read(page):
    return (ROOT / "docs" / page).read_text()


def documented_exit_codes():
    """Return the pairs of a command and an exit code that the manual or ``--help`` names."""
    codes = set()
    for section in read("reference/commands.md").split("\n## ")[1:]:
        numbers = re.findall(
            r"(?i)(?:exits?|otherwise) with (?:code )?(\d+)|^  (\d+)  ", section, re.MULTILINE
        )
        codes |= {(section.split()[0], int("".join(number))) for number in numbers}
    table = read("reference/commands.md").partition("| Exit code |")[2].partition("\n\n")[0]
    for cell in re.findall(r"(?m)^\| ([\d, ]+) \|", table):
        codes |= {("runpumps", int(number)) for number in cell.split(",")}
    return codes


def test_each_system_check_is_asserted():
    documented = set(re.findall(r"backwave\.([EWI]\d{3})", read("reference/checks.md")))
    asserted = {
        check_id
        for assertions in assertions_by_test(CHECK_ID).values()
        for constant in assertions.constants
        for check_id in re.findall(CHECK_ID, str(constant))
    }
    assert len(documented) > 90
    assert documented - asserted == set()


def test_each_alert_code_is_asserted():
    asserted = {
        constant
        for assertions in assertions_by_test(ABOUT_ALERTS).values()
        if re.search(ABOUT_ALERTS, assertions.source)
        for constant in assertions.constants
    }
    assert ALERT_RULES.keys() - asserted == set()


def test_each_exit_code_is_asserted():
    tests = assertions_by_test(
        "|".join(test.partition("::")[2] for test in EXIT_CODE_TESTS.values())
    )
    asserted = {
        (command, code)
        for (command, code), test in EXIT_CODE_TESTS.items()
        if code in tests[test].constants
    }
    documented = documented_exit_codes()
    assert {("backwave_status", 2), ("runpumps", 143)} <= documented
    assert documented - asserted - PROVOCATIONS.keys() == set()
