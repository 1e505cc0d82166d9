"""Each kind of job in each state, and the three ways to act on it."""

from io import StringIO

from django.core.management import CommandError, call_command

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job

HOUR = 3600
WAYS = ("handle", "command", "admin")
OPTIONS_BY_KIND = {
    "plain": {},
    "unique": {"unique": "key", "if_duplicate": "allow_after_failure"},
    "line": {"unique": "key", "if_duplicate": "wait"},
    "debounced": {"unique": "key", "debounce": HOUR},
    "workflow": {},
    "gathering": {},
    "part": {},
    "event": {},
}


def manage(name, *arguments):
    """Run a command, and return all that it prints, including its error."""
    output = StringIO()
    try:
        call_command(name, *map(str, arguments), stdout=output, stderr=output)
    except CommandError as error:
        output.write(str(error))
    return output.getvalue()


def give_up():
    raise ValueError("no retry")


class World:
    """Jobs that append their label to ``done``, after calling what ``hooks`` has for it, once."""

    def __init__(self, harness, client):
        self.harness, self.client = harness, client
        self.done, self.hooks = [], {}

        @backwave.job("actions.helper", give_up_on=ValueError)
        def helper(label, depth=0):
            if depth:
                backwave.current().gather("parts", [helper.options(delay=HOUR).s(label, depth - 1)])
            else:
                self.work(label)

        self.helper = helper

    def work(self, label):
        self.hooks.pop(label, lambda: None)()
        self.done.append(label)

    def start(self, kind, **options):
        """Return a waiting job of this kind, whose label is ``first``."""

        @backwave.job("actions.subject", give_up_on=ValueError, **OPTIONS_BY_KIND[kind] | options)
        def subject(label):
            if kind == "gathering":
                backwave.current().gather("parts", [self.helper.s(f"part of {label}", 1)])
            elif kind == "event":
                backwave.current().wait_for("go", timeout=100 * HOUR)
            self.work(label)

        @backwave.job("actions.whole")
        def whole():
            backwave.current().gather("parts", [call])

        waits_by_itself = kind in {"debounced", "gathering", "event"}
        self.subject = subject.options(delay=None if waits_by_itself else HOUR)
        call = self.subject.s("first")
        if kind == "workflow":
            self.workflow = backwave.chain(call, self.helper.s("follower")).enqueue()
        else:
            (whole if kind == "part" else call).enqueue()
        self.harness.run_until_idle()
        return backwave.JobHandle(Job.objects.get(wire_name="actions.subject").pk)

    def finish(self):
        """Send the awaited events, and run all jobs."""
        for job_id in Job.objects.filter(terminal_at=None).values_list("pk", flat=True):
            backwave.JobHandle(job_id).send("go")
        self.harness.advance(hours=4)

    def act(self, way, action, target, **options):
        """Act on a job or a workflow. Where there is no command, this uses the Python API."""
        is_job = isinstance(target, backwave.JobHandle)
        if way == "admin":
            url = f"/admin/backwave/{'job' if is_job else 'workflow'}/{target.id}/{action}/"
            values = {"seen": 10**9, "reason": "test", "scope": "failed", "number": ""}
            return self.client.post(url, values | options)
        if action == "move":
            return list(operations.on_jobs("move", [target.id], actor="ada", **options))
        if way == "command" and is_job:
            flags = [
                f"--{name.replace('_', '-')}" + ("" if value is True else f"={value}")
                for name, value in options.items()
            ]
            return manage(f"backwave_{action}", target.id, *flags)
        return getattr(target, action)(actor="ada", **options)

    def page(self, job, action="change"):
        return self.client.get(f"/admin/backwave/job/{job.id}/{action}/").text
