"""What was typed wrong is named, with what to type instead."""

import re
import subprocess
import sys

import pytest
from django.core.management import call_command
from django.core.management.base import CommandError
from django.db import connection, transaction
from django.db.migrations.recorder import MigrationRecorder
from django.utils import timezone

from backwave_django.monitor.health.doctor import run_diagnostics
from tests.support.tables import without_jobs_table


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("arguments", "told"),
    [
        (["backwave_why", "123"], "'123' is not a job ID: use all 36 characters"),
        (["backwave_cancel", "x"], "'x' is not a job ID"),
        (
            ["backwave_enqueue", "a.b", "--args", "[1"],
            r"'\[1' is not valid JSON .*: use .\[42\]. or",
        ),
        (["backwave_enqueue", "a.b", "--args", "5"], "'5' is neither a list nor an object: use"),
        (["backwave_enqueue", "a.b", "--delay", "soon"], "'soon' is not a duration: use 90"),
        (["backwave_pause", "q", "--reason", "r", "--for", "-5m"], "not a duration|expected one"),
        (["backwave_pause", "q", "--reason", "r", "--for", "0"], "'0' is not a duration"),
        (
            ["backwave_pause", "q", "--reason", "r", "--until", "noon"],
            "'noon' is not a date and time: use",
        ),
        (["backwave_pause", "q", "--reason", "r", "--until", "2026-02-31T10:00"], "is not a date"),
        (["backwave_pause", "q", "--reason", "r", "--for", "9999999d"], "is not a duration"),
        (["backwave_pause", "\udcff", "--reason", "r"], "is not valid utf-8"),
        (["backwave_cancel", "--type", "a.b", "--reason", "r" * 5_000], "must have at most"),
        (["backwave_enqueue", "a.b", "--args", "[" * 500_000], "nested too deeply"),
    ],
)
def test_a_wrong_argument_says_what_to_write(arguments, told):
    with pytest.raises(CommandError, match=told):
        call_command(*arguments)


@pytest.mark.parametrize(
    ("received", "cause"),
    [
        (["'[7]'"], "passed the single quotes on"),
        (["'{n:", "7}'"], "passed the single quotes on"),
        (["{n: 7}"], "removed double quotes"),
        (["[two", "words]"], "removed double quotes"),
        (["{\\", "n\\: 7}"], "passed the backslashes on"),
        ([r"{\"n\": 7}"], "passed the backslashes on"),
        (["{'n': 7}"], r"\): use"),
        (['{"n": 7'], r"\): use"),
    ],
)
def test_json_that_a_shell_has_mangled_names_the_cause(received, cause):
    with pytest.raises(CommandError, match=cause):
        call_command("backwave_enqueue", "a.b", "--args", *received)


def test_suggested_spellings_of_json_survive_the_shell():
    with pytest.raises(CommandError) as caught:
        call_command("backwave_enqueue", "a.b", "--args", "{n: 7}")
    hint = re.search(r": use (.*) or (.*)\. In cmd.exe, use (.*), and", str(caught.value))
    spellings = hint.expand(r"\1 \3" if sys.platform == "win32" else r"\1 \2")
    command = f'"{sys.executable}" -c "import sys; print(sys.argv[1:])" {spellings}'
    output = subprocess.check_output(command, shell=True, encoding="utf-8")  # noqa: S602 - the subject
    assert output.strip() == str(["[42]", '{"order_id": 42}'])


@pytest.mark.parametrize(
    ("arguments", "code"),
    [(["backwave_status"], 2), (["backwave_metrics"], 1), (["backwave_why", "0" * 32], 1)],
)
@pytest.mark.django_db(transaction=True)
def test_a_database_error_is_one_line(arguments, code):
    with (
        without_jobs_table(),
        pytest.raises(
            CommandError, match=r"^Cannot use .*migrate backwave`, and pass --database .*$"
        ) as caught,
        transaction.atomic(),
    ):
        call_command(*arguments)
    assert caught.value.returncode == code


@pytest.mark.django_db(transaction=True)
def test_missing_migrations_take_one_sentence():
    recorder = MigrationRecorder(connection)
    rows = list(recorder.migration_qs.filter(app="backwave"))
    recorder.migration_qs.filter(app="backwave").delete()
    try:
        with pytest.raises(CommandError) as caught:
            call_command("runpumps", "--drain")
        (alert,) = run_diagnostics(node_clock=timezone.now())
    finally:
        recorder.migration_qs.bulk_create(rows)
    assert str(caught.value) == (
        "Database 'default' has unapplied backwave migrations: run manage.py migrate."
    )
    assert alert.text.endswith("migrations are not applied, starting with 0001_initial.")
