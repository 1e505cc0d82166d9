"""A Celery project and its Django settings. As a program, it runs the canvases of some seeds.

Workers of the previous release load this too, so it imports none of the tests' helpers.
"""

import json
import operator
import os
import signal
import subprocess
import sys
import warnings
from collections import defaultdict, deque
from functools import reduce
from pathlib import Path

import django
from celery import Celery, chain, chord, group, signals, states
from celery.result import GroupResult
from django.core.management import call_command
from django.utils import timezone

from tests.release.celery.canvases.shapes import generate

HOME = Path(os.environ["CANVAS_HOME"])
URL = os.environ["CANVAS_URL"]
IS_REDIS = URL.startswith("redis:")
RECENT_TASKS = deque(maxlen=2)

SECRET_KEY = "for a test"  # noqa: S105
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes"]
INSTALLED_APPS += [] if IS_REDIS else ["backwave_django"]
OPTIONS = {"transaction_mode": "IMMEDIATE", "init_command": "PRAGMA journal_mode=WAL"}
DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": HOME / "db", "OPTIONS": OPTIONS}
}
CELERY_BROKER_URL = URL
BACKWAVE = {"GROUPS": {"default": {"QUEUES": ["default"], "POOL_SIZE": 1}}}

app = Celery("canvases", broker=URL, backend=URL)
if not IS_REDIS:
    app.conf.broker_transport_options = {"pool": "threads", "priorities": "low_first"}
app.conf.result_chord_join_timeout = 0.1
app.set_default()
warnings.filterwarnings("ignore", "task_allow_error_cb_on_chord_header")


def record(seed, kind, text):
    with (HOME / "events").open("a") as file:
        print(json.dumps([seed, kind, text]), file=file)


def show(value):
    return f"[{','.join(map(show, value))}]" if isinstance(value, list) else str(value)


@app.task(name="work", bind=True)
def work(self, *args, seed, name, fails=False, replacement=None):
    value = f"{name}({','.join(map(show, args))})"
    if fails and not (HOME / "mended").exists():
        raise LookupError(name)
    record(seed, "calls", value)
    return self.replace(build(replacement, seed)) if replacement else value


@app.task(name="errback")
def errback(*_args, seed):
    record(seed, "later errbacks" if (HOME / "mended").exists() else "errbacks", "")


@signals.task_failure.connect
def record_refusal(exception, kwargs, **_):
    if type(exception).__name__ == "UsageError":
        record(kwargs.get("seed"), "refusals", str(exception))


def interrupt(*_):
    raise RuntimeError("the task hangs")


@signals.task_prerun.connect
def limit_time(**_):
    """Before 5.7, some chords make a worker on Redis wait for ever for their other members."""
    if IS_REDIS:
        signal.signal(signal.SIGALRM, interrupt)
        signal.alarm(2)


@signals.task_postrun.connect
def note_task(task, **_):
    if IS_REDIS:
        signal.alarm(0)
        RECENT_TASKS.append(task.name)


@app.task(name="drain", priority=9)
def drain():
    """End Celery's own worker as ``--drain`` ends ours: once only this task is left."""
    if list(RECENT_TASKS) == ["drain", "drain"]:
        os._exit(0)
    drain.delay()


def build(shape, seed):
    kind, *parts = shape
    if kind in {"task", "fail", "replace"}:
        name, options, *replacement = parts
        more = {"replacement": replacement[0]} if replacement else {"fails": kind == "fail"}
        signature = work.s(seed=seed, name=name, **more)
        signature.set(priority=options["priority"], immutable=options["immutable"])
        if options["link"]:
            signature.link(work.s(seed=seed, name=f"link of {name}"))
        return signature
    members = [build(part, seed) for part in parts]
    if kind == "chord":
        return chord(members[1:], members[0])
    return (
        reduce(operator.or_, members)
        if kind == "pipe"
        else {"chain": chain, "group": group}[kind](members)
    )


def send(seed):
    """Return the result of a seed's canvas, or ``None`` if it cannot be sent."""
    try:
        canvas = build(generate(seed), seed)
        canvas.link_error(errback.s(seed=seed))
        return canvas.delay()
    except Exception as error:
        record(seed, "refusals", repr(error))
        return None


def read_result(result):
    """Return a result as a string, or else "failed" or "pending"."""
    if isinstance(result, GroupResult):
        values = [read_result(member) for member in result.results]
        problems = [word for word in ("pending", "failed") if word in values]
        return problems[0] if problems else f"[{','.join(values)}]"
    meta = result and app.backend.get_task_meta(result.id, cache=False)
    if result is None or meta["status"] not in states.READY_STATES:
        return "pending"
    return show(meta["result"]) if meta["status"] == states.SUCCESS else "failed"


def run_worker(*, timeout):
    if IS_REDIS:
        drain.delay()
        command = ["celery", "-A", __spec__.name, "worker", "--pool=solo"]
        command += ["--prefetch-multiplier=0"]
        command += ["--without-gossip", "--without-mingle", "--without-heartbeat"]
    else:
        command = ["django", "runpumps", "--drain"]
    subprocess.run([sys.executable, "-m", *command], check=True, timeout=timeout)


def read_observations(results, *, errbacks):
    """Return what each canvas has done. ``errbacks`` is the kind of event that counts as one."""
    events = defaultdict(list)
    for seed, kind, text in sorted(map(json.loads, (HOME / "events").read_text().splitlines())):
        events[seed, kind].append(text)
    return {
        seed: {
            "result": read_result(result),
            "calls": events[seed, "calls"],
            "errbacks": events[seed, errbacks],
            "refusals": events[seed, "refusals"],
        }
        for seed, result in results.items()
    }


def mend_and_requeue():
    """Let the failing tasks succeed from now on, and requeue their jobs."""
    from backwave_django import Actor, operations  # noqa: PLC0415 - after django.setup()
    from backwave_django.models import Outcome  # noqa: PLC0415 - after django.setup()

    (HOME / "mended").touch()
    failures = Outcome.objects.filter(error_class__endswith="LookupError")
    job_ids = list(failures.values_list("job_id", flat=True))
    operations.requeue(job_ids, actor=Actor(name="test"), now=timezone.now())


def main(seeds):
    django.setup()
    call_command("migrate", verbosity=0)
    results = {seed: send(seed) for seed in seeds}
    timeout = 60 + len(seeds)
    run_worker(timeout=timeout)
    observed = {"sent": read_observations(results, errbacks="errbacks")}
    if not IS_REDIS:
        mend_and_requeue()
        run_worker(timeout=timeout)
        observed["requeued"] = read_observations(results, errbacks="later errbacks")
    (HOME / "observed.json").write_text(json.dumps(observed))


if __name__ == "__main__":
    # The settings are this module under its own name, and there must be only one app.
    sys.modules[__spec__.name] = sys.modules[__name__]
    main(range(*map(int, sys.argv[1:])))
