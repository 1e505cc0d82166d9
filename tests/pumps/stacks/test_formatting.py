"""The size of a stack, and which frames it shows."""

import threading
from pathlib import Path

from backwave_django.pumps.stacks.formatting import MAX_STACK_CHARS, format_stacks


def test_deep_stack_keeps_the_job_and_its_innermost_frames():
    text = format_stacks([("", tuple(("jobs.py", line, f"call_{line}") for line in range(5_000)))])
    lines = text.splitlines()
    assert (lines[0].split()[-1], lines[-1].split()[-1]) == ("call_0", "call_4999")
    assert lines[1] == f"  ... {5_001 - len(lines):,} more frames ..."
    assert len(text) - len(lines[1]) <= MAX_STACK_CHARS + 1


def test_deep_library_calls_do_not_hide_the_last_line_of_the_project():
    library = [("site-packages/client.py", line, "send") for line in range(500)]
    stack = (("jobs.py", 1, "job"), *library, ("bank.py", 7, "charge"), *library)
    lines = format_stacks([("", stack)]).splitlines()
    assert lines[1:4] == [
        "  ... 500 more frames ...",
        '  File "bank.py", line 7, in charge',
        f"  ... {504 - len(lines)} more frames ...",
    ]


def test_idle_thread_of_sentry_is_left_out():
    file = str(Path("site-packages/sentry_sdk/worker.py"))
    assert format_stacks([("", ((file, 1, "run"), (threading.__file__, 1, "wait")))]) == ""


def test_tasks_at_the_same_place_are_shown_once():
    stacks = [("", (("jobs.py", 1, "job"),)), *[("In a task:", (("jobs.py", 9, "fetch"),))] * 99]
    assert format_stacks(stacks).splitlines() == [
        '  File "jobs.py", line 1, in job',
        "In a task:",
        '  File "jobs.py", line 9, in fetch',
    ]
