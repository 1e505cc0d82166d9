"""The Celery app and its tasks. Each hook, signal and errback takes a note under its case."""

import json
import os
import signal
import sys
import threading
from pathlib import Path

from celery import Celery, Task, signals
from celery.exceptions import Ignore, Reject
from celery.worker.request import Request

NOTES_FILE = Path(os.environ["COMPARISON_HOME"]) / "book"
URL = os.environ["COMPARISON_URL"]
PROCESSES = 3
#: A second run must fit into a limit even if its process pauses.
TIME_LIMIT_SECONDS = 2

app = Celery("comparison")
app.conf.update(
    broker_url=URL,
    result_backend=URL,
    broker_transport_options={"pool": "prefork", "priorities": "low_first"},
    accept_content=["json", "pickle"],
    worker_concurrency=PROCESSES,
    worker_prefetch_multiplier=1,
)
app.set_default()

OPTIONS = {
    "default": {},
    "acks_late": {"acks_late": True},
    "reject_on_worker_lost": {"acks_late": True, "reject_on_worker_lost": True},
    "no_ack_on_failure": {"acks_late": True, "acks_on_failure_or_timeout": False},
    "retry_on_worker_lost": {"retry_on_worker_lost": True},
    "retry_on_worker_lost_0": {"retry_on_worker_lost": True, "max_retries": 0},
    "max_retries_0": {"max_retries": 0},
    "own_process": {"acks_late": True, "reject_on_worker_lost": True, "max_retries": 0},
    "own_request": {"Request": f"{__name__}:NotingRequest"},
}


class Jam(Exception):
    pass


class Expected(Exception):
    pass


class Passing(Exception):
    pass


def note(case, *words):
    with NOTES_FILE.open("a") as file:
        file.write(json.dumps([case, " ".join(map(str, words))]) + "\n")


def read_notes():
    """Return the notes by case."""
    notes_by_case = {}
    for line in NOTES_FILE.read_text().split("\n")[:-1]:
        case, text = json.loads(line)
        notes_by_case.setdefault(case, []).append(text)
    return notes_by_case


def type_name(value):
    return type(value).__name__


class NotingRequest(Request):
    def on_accepted(self, *args, **kwargs):
        note(self.id, "Request.on_accepted")
        return super().on_accepted(*args, **kwargs)

    def on_timeout(self, soft, timeout):
        note(self.id, "Request.on_timeout", "soft" if soft else "hard", timeout)
        return super().on_timeout(soft, timeout)

    def on_failure(self, *args, **kwargs):
        note(self.id, "Request.on_failure")
        return super().on_failure(*args, **kwargs)

    def on_retry(self, *args, **kwargs):
        note(self.id, "Request.on_retry")
        return super().on_retry(*args, **kwargs)


class Noting(Task):
    def before_start(self, task_id, *_):
        note(task_id, "before_start")

    def on_success(self, _value, task_id, *_):
        note(task_id, "on_success")

    def on_retry(self, error, task_id, *_):
        note(task_id, "on_retry", type_name(error))

    def on_failure(self, error, task_id, *_):
        note(task_id, "on_failure", type_name(error))

    def after_return(self, state, _value, task_id, *_):
        note(task_id, "after_return", state)


def throw(error):
    raise error


def block(_task):
    while True:
        threading.Event().wait(0.02)


def die(_task):
    threading.Event().wait(0.3)  # Celery's pool repeats a task whose start it has not heard of.
    os.kill(os.getpid(), signal.SIGKILL)


def retry(task):
    raise task.retry(exc=Jam())


#: What a task does in its first runs. Any further run succeeds.
ENDINGS = {
    "success": [],
    "exception": [lambda _: throw(Jam())],
    "expected": [lambda _: throw(Expected())],
    "retry": [retry],
    "retries_used_up": [retry] * 9,
    "autoretry": [lambda _: throw(Passing())],
    "ignore": [lambda _: throw(Ignore())],
    "reject": [lambda _: throw(Reject("no", requeue=False))],
    "reject_requeue": [lambda _: throw(Reject("later", requeue=True))],
    "replace": [lambda task: task.replace(echo.s("replaced"))],
    "soft_limit": [block],
    "hard_limit": [block],
    "killed": [die],
    "retry_killed_retry": [retry, die, retry],
    "system_exit": [lambda _: sys.exit(3)],
    "revoked": [],
    "terminated": [block],
    "expired": [],
    "retry_after_expires": [lambda task: task.retry(countdown=2, expires=1)],
    "bad_arguments": [],
    "bad_result": [lambda _: object()],
}


def end(self, ending):
    request = self.request
    runs = sum(each.startswith("run ") for each in read_notes().get(request.id, ()))
    again = " redelivered" if request.delivery_info["redelivered"] else ""
    note(request.id, f"run retries={request.retries}{again}")
    return ENDINGS[ending][runs](self) if runs < len(ENDINGS[ending]) else "done"


for name, options in OPTIONS.items():
    usual = {"throws": (Expected,), "autoretry_for": (Passing,), "default_retry_delay": 0}
    app.task(name=f"end.{name}", base=Noting, bind=True, **usual | {"max_retries": 2} | options)(
        end
    )


@app.task(name="echo")
def echo(value):
    return value


@app.task(name="callback")
def callback(_value, case):
    note(case, "link")


@app.task(name="errback")
def errback(request, error, _traceback):
    note(request.id, "link_error", type_name(error))


@app.task(name="hold")
def hold(case):
    note(case, "holding")
    while "open" not in read_notes()[case]:
        threading.Event().wait(0.02)


def without_instrumentation(headers):
    """Return headers without the values that instrumentation makes up for each message."""
    cleaned = {}
    for key, value in headers.items():
        if key.startswith("sentry-") or key in {"baggage", "traceparent", "__django_structlog__"}:
            cleaned[key] = type_name(value)
        else:
            is_nested = key == "headers" and value
            cleaned[key] = without_instrumentation(value) if is_nested else value
    return cleaned


@app.task(name="look", bind=True)
def look(self, case, *, retries):
    """Note the request, without what differs from one run to the next."""
    fields = dict(vars(self.request))
    for key in ("id", "root_id", "correlation_id", "parent_id"):
        fields[key] = "own" if fields[key] == self.request.id else fields[key]
    for key in ("eta", "expires", "origin", "reply_to", "hostname"):
        fields[key] = (
            fields[key] if str(fields[key]).startswith(("2001", "2999")) else type_name(fields[key])
        )
    for key in ("callbacks", "errbacks"):
        fields[key] = [each["task"] for each in fields[key] or ()]
    fields["stamped_headers"] = sorted(fields["stamped_headers"] or ())
    for key in fields.pop("properties").keys() - {"origin"}:
        note(case, self.request.retries, "property", key)
    fields = without_instrumentation(fields)
    for key, value in fields.items():
        if not key.startswith("_") and value is not None:
            note(
                case,
                self.request.retries,
                key,
                json.dumps(value, sort_keys=True, default=type_name),
            )
    if self.request.retries < retries:
        raise self.retry(countdown=0.1)
    return "seen"


def on_task(signal, sender, task_id=None, request=None, **arguments):
    if signal is signals.task_success:
        task_id = sender.request.id
    case = task_id or arguments.get("id") or request.id
    words = [
        arguments.get("state"),
        type_name(arguments["exception"]) if "exception" in arguments else None,
    ]
    words += [f"{key}={arguments[key]}" for key in ("terminated", "expired") if key in arguments]
    words += [f"signum={int(arguments['signum'])}"] if arguments.get("signum") else []
    if ":" in case:
        note(case, signal.name, *filter(None, words))


def on_worker(signal, sender, **arguments):
    is_name = isinstance(sender, str) and sender.startswith("celery@")
    has_parts = hasattr(sender, "app") and hasattr(sender, "hostname")
    who = (
        "its name"
        if is_name
        else "an object with app and hostname"
        if has_parts
        else type_name(sender)
    )
    note(f"signal:{signal.name}", f"from {who} with {sorted(arguments)}")


for name in signals.__all__:
    if name.startswith("task_") and name != "task_sent":
        getattr(signals, name).connect(on_task)
    elif name.startswith(("worker_", "celeryd_")):
        getattr(signals, name).connect(on_worker)
