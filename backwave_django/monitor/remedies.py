"""Commands and advice that several alerts and reasons print. Users copy them as they are."""

from uuid import UUID

from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.strings import quote_for_shell
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import Job


def format_manage_command(name: str, *arguments: object) -> str:
    """Return the shell command line that runs a management command."""
    return " ".join(
        ["python manage.py", name, *(quote_for_shell(str(argument)) for argument in arguments)]
    )


def find_group_for_queue(queue: str) -> str | None:
    """Return the first worker group of the settings that serves a queue, if there is one."""
    groups = get_config().groups.values()
    return next((group.name for group in groups if queue in group.queues), None)


def is_served_by_processes(queue: str) -> bool:
    """Return whether a queue has worker groups, and each of them has a pool of processes."""
    groups = get_config().groups.values()
    return {group.uses_processes for group in groups if queue in group.queues} == {True}


def start_pumps_command(group: str | None = None) -> str:
    """Return the command that starts the pumps of ``group``, by default of the first group."""
    return format_manage_command("runpumps", "--group", group or next(iter(get_config().groups)))


def unserved_queue_advice() -> str:
    """Return what to do about jobs in a queue that no group serves."""
    return _(
        'No group in BACKWAVE["GROUPS"] has this queue. If its name is wrong, change the queue of '
        "the jobs in the admin. Otherwise, add it to the QUEUES of a group and restart the pumps."
    )


def unknown_job_type_advice(wire_name: str) -> str:
    """Return what to do about jobs that no pump can run."""
    text = _(
        "If you have just added this job type, restart the pumps, or use runpumps --reload. "
        "Otherwise, deploy code that can run it. If you renamed it, declare it with "
        'aliases=["%(type)s"]. Then restart the pumps.'
    )
    return text % {"type": wire_name}


def read_hanging_job_advice(job_id: UUID) -> str | None:
    """Return a job's name with its ``hanging_job_advice``, or ``None`` if the job is gone."""
    jobs = Job.objects.using(get_config().database).defer("payload", "output")
    if (job := jobs.filter(pk=job_id).first()) is None:
        return None
    return f"{readable_job_name(job.wire_name)}: {hanging_job_advice(job)}"


def hanging_job_advice(job: Job) -> str:
    """Return what happens if a cancelled job does not stop, and what to do about it."""
    job_type = registry.declared(job.wire_name)
    # After a crash, any job gets its own process.
    has_process = job.crashed or (job_type is not None and job_type.own_process)
    is_async = job_type is not None and job_type.is_async
    if has_process or (is_served_by_processes(job.queue) and not is_async):
        return _("A job that has its own process is killed if it has not stopped within 5 s.")
    if is_async:
        return _(
            "An async job is cancelled at its current await. If it hangs in synchronous code or "
            "ignores the cancellation, restart its worker."
        )
    # Only the worker knows which job types it has moved.
    return _(
        "A job that hangs is killed within 5 s if its worker has moved its type to separate "
        "processes, as it does for an hour after an ignored timeout or a crash. Otherwise, the job "
        "keeps its slot until you restart its worker, and is then cancelled. To have such jobs "
        "always killed, declare them with own_process=True and a timeout."
    )
