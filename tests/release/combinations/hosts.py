"""Runs all cells on one host, in a process of its own, and prints what became of each."""

import json
import os
import subprocess
import sys

from django.contrib.auth.models import Group
from django.core.management import call_command
from django.test import TestCase, TransactionTestCase, override_settings
from django.utils import translation

from backwave_django.models import Job, Outcome
from backwave_django.testing import Harness
from backwave_django.web import with_pumps
from tests.release.combinations.jobs import JOB_TYPES
from tests.release.combinations.settings import MAIL_SETTINGS
from tests.support.waiting import until

#: Two jobs of each type, because the second one meets what the first one has left behind.
ROUNDS = "12"


def run_cells(run):
    for name, job_type in JOB_TYPES.items():
        for number in ROUNDS:
            with translation.override("de" if name.endswith(".carried") else None):
                job_type.enqueue(f"{name}.{number}")
    run()
    done = set(Group.objects.values_list("name", flat=True))
    failures = Outcome.objects.exclude(kind__in=["succeeded", "snoozed"])
    errors = {Job.objects.get(pk=each.job_id).wire_name: each.error_class for each in failures}
    cells = {
        name: errors.get(name, "works" if {f"{name}.{n}" for n in ROUNDS} <= done else "no result")
        for name in JOB_TYPES
    }
    sys.stdout.write(f"\ncells {json.dumps(cells)}\n")


def runpumps(*options):
    command = [sys.executable, "-m", "django", "runpumps", "--group=field", "--drain", *options]
    subprocess.run(command, check=True)


def in_web_process():
    with_pumps(lambda *_: [], groups=("field",))({}, None)
    until(lambda: not Job.objects.filter(terminal_at=None).exists())


HOSTS = {
    "runpumps": runpumps,
    "processes": lambda: runpumps("--processes=2"),
    "with_pumps": in_web_process,
}


def main():
    run_cells(HOSTS[os.environ["HOST_NAME"]])


@override_settings(**MAIL_SETTINGS)
class InHarness(TestCase):
    def test(self):
        with Harness(raises=False) as harness:
            run_cells(lambda: harness.advance(seconds=1))


@override_settings(**MAIL_SETTINGS)
class ByCallCommand(TransactionTestCase):
    def test(self):
        run_cells(lambda: call_command("runpumps", group=["field"], drain=True))
