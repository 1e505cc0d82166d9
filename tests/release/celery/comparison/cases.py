"""The cases. Run as a program, this starts one side's worker and writes its results to a file."""

import json
import subprocess
import sys
import threading
from collections import Counter
from contextlib import contextmanager
from datetime import UTC, datetime
from fnmatch import fnmatchcase
from random import Random  # noqa: TID251 - seeded

import django
from django.core.management import call_command

from tests.release.celery.comparison import project
from tests.release.celery.comparison.project import (
    NOTES_FILE,
    TIME_LIMIT_SECONDS,
    app,
    note,
    read_notes,
    type_name,
)
from tests.support.waiting import until

IS_BACKWAVE = project.URL == "backwave://"
TIMEOUT_SECONDS = 600
CALLS = 40
SEND_OPTIONS_BY_ENDING = {
    "soft_limit": {"soft_time_limit": TIME_LIMIT_SECONDS},
    "hard_limit": {"time_limit": TIME_LIMIT_SECONDS},
    "expired": {"expires": -1},
    "bad_arguments": {"kwargs": {"unknown": 1}},
}
CALL_OPTIONS = {
    "countdown": [0, 0.2],
    "eta": [datetime(2001, 2, 3, tzinfo=UTC)],
    "expires": [3600, datetime(2999, 1, 1, tzinfo=UTC)],
    "headers": [{"tenant": "ü", "depth": [1, {"a": None}]}],
    "shadow": ["other name"],
    "task_id": ["order 42/ü"],
    "link": [project.callback],
    "link_error": [project.errback.s()],
    "ignore_result": [True, False],
    "serializer": ["json", "pickle"],
    "compression": ["gzip", "bzip2"],
    "priority": [0, 3, 9],
    "queue": ["celery", "mail"],
    "time_limit": [600],
    "soft_time_limit": [500.5],
    "stamps": [{"batch": "b1"}, {"batch": ["b1", "b2"], "owner": 7}],
}


def send_ending(case):
    _, ending, option = case.split(":")
    if ending == "revoked":
        app.control.revoke(case, reply=True, limit=1, timeout=TIMEOUT_SECONDS)
    links = {"link": project.callback.s(case), "link_error": project.errback.s()}
    return app.send_task(
        f"end.{option}", [ending], task_id=case, **links, **SEND_OPTIONS_BY_ENDING.get(ending, {})
    )


def send_call(case):
    rng = Random(case)  # noqa: S311 - no secret
    options = {key: rng.choice(each) for key, each in CALL_OPTIONS.items()}
    options = {key: each for key, each in options.items() if rng.random() < 0.35}
    if "task_id" in options:
        options["task_id"] += case.replace(":", " ")
    if "link" in options:
        options["link"] = options["link"].s(case)
    call = project.look.s(case, retries=rng.choice([0, 0, 1]))
    if "stamps" in options:
        call.stamp(**options.pop("stamps"))
    return call.apply_async(**options)


def inspect_worker():
    """Return what ``inspect`` and the channel answer while one task runs and three wait."""
    project.hold.apply_async(["hold"], task_id="hold")
    until(lambda: "hold" in read_notes(), seconds=TIMEOUT_SECONDS)
    inspect, responses = app.control.inspect(limit=1, timeout=TIMEOUT_SECONDS), {}
    answer = lambda question: next(iter(getattr(inspect, question)().values()))  # noqa: E731
    (active,), stats = until(lambda: answer("active")), answer("stats")
    varying = {key: type_name(active[key]) for key in ("hostname", "time_start", "worker_pid")}
    responses["active"] = [
        f"{key} {json.dumps(each, sort_keys=True)}" for key, each in (active | varying).items()
    ]
    responses["ping"], responses["registered"] = [str(answer("ping"))], answer("registered")
    responses["reserved"] = answer("reserved")
    responses["active_queues"] = [
        f"{queue['name']} {key} {json.dumps(each, sort_keys=True)}"
        for queue in answer("active_queues")
        for key, each in queue.items()
    ]
    responses["stats"] = [f"{key} {type_name(each)}" for key, each in stats.items()]
    responses["stats"] += [
        f"{stats['pool']['max-concurrency']} of {len(stats['pool']['processes'])}"
    ]
    for question in ("scheduled", "revoked", "conf", "clock", "report"):
        try:
            responses[question] = [type_name(answer(question))]
        except Exception as error:
            responses[question] = [f"raises {type_name(error)}"]
    note("hold", "open")
    for _ in range(3):
        project.echo.apply_async([1], queue="unserved")
    with app.connection_for_write() as broker:
        channel = broker.default_channel
        responses["channel"] = [
            f"declare {channel.queue_declare('unserved').message_count}",
            f"passive {channel.queue_declare('unserved', passive=True).message_count}",
            f"size {channel._size('unserved')}",
            f"purge {channel.queue_purge('unserved')}",
            f"then {channel._size('unserved')}",
        ]
    return {f"ask:{question}": each for question, each in responses.items()}


def is_idle():
    if IS_BACKWAVE:
        from backwave_django.models import Job  # noqa: PLC0415 - needs django.setup()

        jobs = Job.objects.filter(terminal_at=None).exclude(wire_name="backwave.celery_purge")
        return not jobs.exists()
    # Celery has no such fact: a task may be between its queue and its process.
    before, inspect = (
        NOTES_FILE.stat().st_size,
        app.control.inspect(limit=1, timeout=TIMEOUT_SECONDS),
    )
    threading.Event().wait(5)
    answers = (inspect.active(), inspect.reserved(), inspect.scheduled())
    return NOTES_FILE.stat().st_size == before and not any(any(each.values()) for each in answers)


@contextmanager
def running_worker():
    command = ["celery", "-A", project.__name__, "worker", "-Q", "celery,mail", "--without-mingle"]
    process = subprocess.Popen(
        [sys.executable, "-m", *(["django", "runpumps"] if IS_BACKWAVE else command)]
    )

    def wait(condition):
        until(lambda: process.poll() is not None or condition(), seconds=TIMEOUT_SECONDS)
        assert process.poll() is None, "the worker has ended"

    def has_started():
        stats = app.control.inspect(limit=1).stats() or {}
        return [len(each["pool"]["processes"]) for each in stats.values()] == [project.PROCESSES]

    try:
        wait(lambda: len(read_notes().get("signal:worker_process_init", ())) == project.PROCESSES)
        wait(lambda: "signal:worker_ready" in read_notes() and has_started())
        yield wait
    finally:
        process.terminate()
        process.wait(TIMEOUT_SECONDS)


def describe_result(result):
    meta = app.backend.get_task_meta(result.id, cache=False)
    value = meta["result"]
    return f"{meta['status']} {type_name(value) if isinstance(value, BaseException) else value}"


def run_cases(patterns):
    """Return the lines of each case that matches. A pattern with ``!`` takes cases out again."""
    cases = [f"end:{ending}:{each}" for ending in project.ENDINGS for each in project.OPTIONS]
    cases += ["end:unknown_task:unknown", *(f"call:{number:02}" for number in range(CALLS))]
    cases = [each for each in cases if matches_patterns(each, patterns)]
    with running_worker() as wait:
        lines_by_case = {
            case: each for case, each in read_notes().items() if case.startswith("signal:")
        }
        lines_by_case |= inspect_worker()
        results = {each: (send_call if "call:" in each else send_ending)(each) for each in cases}
        to_terminate = {each for each in cases if ":terminated:" in each}

        def terminate_those_that_run():
            written = read_notes()
            for case in [each for each in to_terminate if "run retries=0" in written.get(each, ())]:
                app.control.revoke(case, terminate=True)
                to_terminate.remove(case)
            return not to_terminate

        wait(terminate_those_that_run)
        wait(is_idle)
        written = read_notes()
        lines_by_case |= {
            case: [describe_result(results[case]), *written.get(case, ())] for case in cases
        }
    # How many processes end depends on how many have been replaced.
    ended = {case: set(each) for case, each in read_notes().items() if "shut" in case}
    return {case: sort_and_count_lines(lines) for case, lines in (ended | lines_by_case).items()}


def matches_patterns(case, patterns):
    matching = [each for each in patterns if fnmatchcase(case, each.removeprefix("!"))]
    return bool(matching) and not matching[-1].startswith("!")


def sort_and_count_lines(lines):
    """Return the lines in order of the alphabet, because several processes write them."""
    return sorted(line if n == 1 else f"{line} ({n} times)" for line, n in Counter(lines).items())


if __name__ == "__main__":
    NOTES_FILE.touch()
    django.setup()
    if IS_BACKWAVE:
        call_command("migrate", verbosity=0)
    NOTES_FILE.with_name("answers").write_text(json.dumps(run_cases(sys.argv[1:])))
