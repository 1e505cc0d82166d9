"""The sample project's tasks.

Backwave does not discover this module. It is found only through Celery's ``imports`` setting.
"""

import ctypes
import os
import signal
import subprocess
import threading
from pathlib import Path
from queue import SimpleQueue

from celery import Task, bootsteps, signals
from celery.exceptions import Reject, SoftTimeLimitExceeded
from django.contrib.auth.models import Group
from django.db import transaction

from tests.support.celery.mill.celery import app

NOTES = []
task = lambda name, **options: app.task(name=f"mill.{name}", shared=False, **options)  # noqa: E731


class Jam(Exception):
    pass


def record_event(line):
    """Append a line to the file ``MILL_BOOK``, which other processes can read."""
    if "MILL_BOOK" in os.environ:
        with Path(os.environ["MILL_BOOK"]).open("a") as log_file:
            log_file.write(f"{line}\n")


@task("add")
def add(x, y):
    return x + y


@task("total", acks_late=True)
def total(numbers):
    record_event(f"total {numbers}")
    return sum(numbers)


@task("echo")
def echo(value, password=None):
    return value


@task("note", bind=True)
def note(self, text):
    NOTES.append((text, self.request.headers))


@task("letter", rate_limit="10/m")
def letter(to):
    NOTES.append(to)


@task("jam")
def jam(value=None):
    if "mended" not in NOTES:
        raise Jam("the wheel is stuck")
    return value


@task("sell", throws=(Jam,))
def sell():
    raise Jam("sold out")


@task("stubborn", bind=True, max_retries=2)
def stubborn(self, **changes):
    NOTES.append((self.request.retries, self.request.headers))
    with transaction.atomic():
        raise self.retry(exc=Jam("again"), countdown=60, **changes)


@task("delegate", bind=True)
def delegate(self):
    with transaction.atomic():
        raise self.replace(add.s(1, 1) | add.s(1))


@task("shy", bind=True, acks_late=True)
def shy(self):
    if not self.request.delivery_info["redelivered"]:
        raise Reject(requeue=True)
    return "second time"


@task("refusing")
def refusing():
    raise Reject("no", requeue=False)


@task("pager")
def pager(request, error, traceback):
    record_event(f"paged {type(error).__name__}")
    raise Jam("the pager is down")


@task("broken_errback")
def broken_errback(request, error, traceback):
    NOTES.append(type(error).__name__)
    Group.objects.bulk_create([Group(name="twice"), Group(name="twice")])


class Audited(Task):
    def __call__(self, *args, **kwargs):
        NOTES.append("called")
        return super().__call__(*args, **kwargs)

    def on_failure(self, exc, *_):
        NOTES.append(exc)


@task("audited", base=Audited, bind=True)
def audited(self):
    raise Jam(self.request.id)


def wait_for(path):
    while not Path(path).exists():
        threading.Event().wait(0.02)


@task("grind", bind=True)
def grind(self, gate, *, atomic=False):
    with transaction.atomic() if atomic else open(os.devnull):  # noqa: PTH123
        try:
            self.update_state(state="PROGRESS", meta={"current": 3, "total": 10})
            wait_for(gate)
        except SoftTimeLimitExceeded:
            return "too slow"
    return "flour"


@task("apart")
def apart():
    try:
        threading.Event().wait(600)
    except SoftTimeLimitExceeded:
        return os.getpid()


class Building(Task):
    def before_start(self, _task_id, args, _kwargs):
        self.project = args[0]


@task("build", base=Building, bind=True)
def build(self, project, gate):
    record_event(f"building {project}")
    wait_for(gate)
    return self.project, os.getpid()


@task("sleeper")
def sleeper(name, *, handles=None, stubborn=False):
    """Wait in one call into C."""
    received = SimpleQueue()
    if handles:
        signal.signal(getattr(signal, handles), lambda signum, _frame: received.put(signum))
    record_event(f"sleeping {name} {os.getpid()}")
    while True:
        try:
            received.get(timeout=600)
        except SoftTimeLimitExceeded:
            return "soft"
        except BaseException:
            if not stubborn:
                raise
            record_event(f"ignored {name}")
        else:
            return "handled"


@task("freeze")
def freeze(seconds):
    """Hold the interpreter lock."""
    ctypes.PyDLL(None).sleep(seconds)
    return os.getpid()


@task("crash")
def crash():
    os.kill(os.getpid(), signal.SIGKILL)


@task("persist", bind=True, acks_late=True)
def persist(self, page):
    """Crash once, and then retry twice with other arguments and options."""
    request = self.request
    record_event(f"page {page} {request.retries} {request.delivery_info['redelivered']}")
    if page == 0 and not request.delivery_info["redelivered"]:
        crash()
    if page < 2:
        raise self.retry([page + 1], exc=Jam(), countdown=0, queue="mail", expires=600)
    return page


@task("fork")
def fork(*, raises):
    if pid := os.fork():
        os.waitpid(pid, 0)
        return "parent"
    if raises:
        raise Jam("in the fork")
    return "fork"


@task("listen")
def listen():
    return os.path.sameopenfile(0, os.open(os.devnull, os.O_RDONLY))


@task("impatient")
def impatient():
    return add.delay(1, 1).get()


@task("owner", bind=True)
def owner(self):
    return repr(self.request.properties["user_id"])


@task("poll", bind=True, max_retries=None)
def poll(self):
    raise self.retry(countdown=1)


def die_once(name):
    """Kill the pump, but only the first time that this is called with ``name``."""
    flag = Path(f"{os.environ['MILL_BOOK']}.{name}")
    if not flag.exists():
        flag.touch()
        with Path(f"{os.environ['MILL_BOOK']}.pump").open() as pump:
            os.kill(int(pump.read()), signal.SIGKILL)
        threading.Event().wait(600)


class Dying(Task):
    def on_success(self, _value, _task_id, _args, kwargs):
        if kwargs.get("dies") == "after":
            die_once(kwargs["name"])


def _step(number, *, name, dies=None):
    record_event(name)
    if dies == "during":
        die_once(name)
    return number + 1


late = task("late", base=Dying, acks_late=True)(_step)
early = task("early", base=Dying)(_step)


class Step(bootsteps.Step):
    def __init__(self, parent, **options):
        super().__init__(parent, **options)
        record_event("boot step")


app.steps["worker"].add(Step)

if "MILL_START" in os.environ:  # A file says whether a process can load the project.
    wait_for(os.environ["MILL_START"])
    if Path(os.environ["MILL_START"]).read_text():
        os._exit(1)


def record_signal(signal, **_):
    record_event(signal.name)
    if signal.name == os.environ.get("MILL_BROKEN_SIGNAL"):
        raise Jam(f"no oil for {signal.name}")
    if signal.name == "worker_ready" and "MILL_BOOK" in os.environ:
        Path(f"{os.environ['MILL_BOOK']}.pump").write_text(str(os.getpid()))


for name in ("init", "process_init", "ready", "shutting_down", "process_shutdown", "shutdown"):
    getattr(signals, f"worker_{name}").connect(record_signal)


@task("sift", acks_late=True)
def sift(gate):
    """Run a program until the gate opens."""
    script = 'touch "$0.begun"; until [ -e "$0" ]; do sleep 0.05; done'
    subprocess.run(["/bin/sh", "-c", script, gate], check=True)
    return "sifted"


@task("sift_once", on_failure=lambda _task, error, *_: record_event(type(error).__name__))
def sift_once(gate):
    return sift.run(gate)
