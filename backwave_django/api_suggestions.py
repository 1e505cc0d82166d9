"""Names that people bring from other queues, and what to use instead.

The names are those of Django's tasks, Celery, huey, django-q2, RQ and procrastinate. They only
improve error messages: each stays an error, also for ``hasattr`` and for type checkers. In each
table, a key lists the names that get the same advice.

This module also recognizes the name of a parameter in an option that would take it literally.
"""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from difflib import get_close_matches
from typing import Any, Final

type SuggestionTable = Mapping[str, str]

_ATTEMPT_OPTION_NAMES: Final = "max_attempts retries max_retries"
_COMMON_OPTION_SUGGESTIONS: Final[SuggestionTable] = {
    "queue_name routing_key cluster": "pass queue=",
    "time_limit soft_time_limit job_timeout": "pass timeout=",
    "queueing_lock": 'pass unique= with if_duplicate="allow"',
    "lock": 'pass unique= with if_duplicate="wait"',
    "at_front": "pass priority=",
    "meta headers description group shadow": "pass tags=",
    "rate_limit": 'declare limit=backwave.Limit("key", rate="10/second", strict=True)',
    "hook link_error on_success on_failure on_stopped": "declare a job with @backwave.on_outcome",
    "ignore_result result_ttl failure_ttl save": 'declare retention={"SUCCEEDED": ...}',
    "backend broker connection serializer": "remove it: jobs are stored in your database",
    "max_age retry_for": "pass retry=backwave.Retry(max_age=...)",
    "retry_backoff retry_backoff_max retry_jitter default_retry_delay initial multiplier maximum "
    "jitter": "pass retry=backwave.Retry(initial=..., multiplier=..., maximum=..., jitter=...)",
}
JOB_OPTION_SUGGESTIONS: Final[SuggestionTable] = {
    **_COMMON_OPTION_SUGGESTIONS,
    f"{_ATTEMPT_OPTION_NAMES} retry_kwargs": (
        "pass retry=backwave.Retry(max_attempts=...), which counts the first attempt"
    ),
    "name": 'pass the name first: @backwave.job("orders.send")',
    "bind takes_context context pass_context": "add the parameter ctx=backwave.context()",
    "autoretry_for": "pass retry_on=",
    "dont_autoretry_for throws": "pass give_up_on=",
    "acks_late reject_on_worker_lost track_started": "remove it: this is the default",
    "base task_middleware": 'set BACKWAVE["MIDDLEWARE"]',
    "expires ttl deadline": "pass deadline= to options() when you enqueue",
    "delay due_at after depends_on": "pass delay=, due_at= or after= to options() when you enqueue",
    "cron run_every schedule": "put @backwave.schedule(...) above @backwave.job",
}
ENQUEUE_OPTION_SUGGESTIONS: Final[SuggestionTable] = {
    **_COMMON_OPTION_SUGGESTIONS,
    _ATTEMPT_OPTION_NAMES: "pass max_attempts=, which counts the first attempt",
    "run_after": "pass due_at= for a datetime, or delay= for a duration",
    "eta schedule_at next_run": "pass due_at=",
    "countdown schedule_in": "pass delay=",
    "expires ttl": "pass deadline=",
    "retry_delay": "pass retry=backwave.Retry(initial=...)",
    "depends_on": "pass after=",
    "link chain": "use backwave.chain(first.s(), second.s()).enqueue()",
    "id task_id job_id task_name": "pass unique= to avoid duplicates, or keep handle.id",
    "args kwargs task_kwargs": "pass the arguments to enqueue()",
    "sync": "call the job like a function",
    "repeat repeats": "use backwave.save_schedule()",
}
RETRY_OPTION_SUGGESTIONS: Final[SuggestionTable] = {
    "max retries max_retries": "pass max_attempts=, which counts the first attempt",
    "interval wait delay linear_wait": "pass initial=",
    "backoff exponential_wait": "pass multiplier=",
    "retry_for retry_until max_time max_duration deadline timeout": "pass max_age=",
    "retry_exceptions": "pass retry_on= to @backwave.job",
}
FIND_JOBS_SUGGESTIONS: Final[SuggestionTable] = {
    "offset page cursor": "pass the previous page's last job as after=",
    "order order_by ordering reverse sort_desc": "pass newest_first=",
    "before": "pass a job as after= with newest_first=True, or a time as until=",
    "page_size per_page": "pass limit=",
    "history": "pass with_history=True",
    "unique key": "pass unique_key=",
    "tags": 'pass one tag as a string: tag="customer=1"',
}
_ENQUEUE_METHOD_SUGGESTIONS: Final[SuggestionTable] = {
    "delay defer send delay_on_commit": "use enqueue(), which is part of your transaction",
    "defer_async": "use aenqueue()",
}
_ENQUEUE_LATER_NAMES: Final = "apply_async apply_async_on_commit schedule"
_DIRECT_CALL_NAMES: Final = "call acall call_local apply run func"
GRAPH_ATTRIBUTE_SUGGESTIONS: Final[SuggestionTable] = {
    **_ENQUEUE_METHOD_SUGGESTIONS,
    _ENQUEUE_LATER_NAMES: "use enqueue(); to start later, begin with job.options(delay=...).s()",
    "options set": "set options on each call: job.options(...).s(...)",
    "get join wait": "use enqueue().wait(timeout, raises=True)",
}
JOB_ATTRIBUTE_SUGGESTIONS: Final[SuggestionTable] = {
    **_ENQUEUE_METHOD_SUGGESTIONS,
    _ENQUEUE_LATER_NAMES: "use options(delay=...).enqueue()",
    "using configure": "use options()",
    _DIRECT_CALL_NAMES: "call the job like a function",
    "si signature subtask": "use s()",
    "map starmap chunks batch_defer batch_defer_async": "use enqueue_many() or aenqueue_many()",
    "get_result aget_result AsyncResult": "use backwave.JobHandle(job_id)",
    "name module_path": "use wire_name",
    "queue_name": "use queue",
    "request update_state": "add the parameter ctx=backwave.context()",
    "revoke": "use backwave.find_jobs(type=...), and cancel each handle",
}
BOUND_OPTIONS_ATTRIBUTE_SUGGESTIONS: Final[SuggestionTable] = {
    **JOB_ATTRIBUTE_SUGGESTIONS,
    _DIRECT_CALL_NAMES: "call job_type like a function",
    "queue_name": "use job_type.queue",
}
SIGNATURE_ATTRIBUTE_SUGGESTIONS: Final[SuggestionTable] = {
    "delay apply_async": "use enqueue()",
    "set options": "set options first: job.options(...).s(...)",
    "link link_error on_error then": "use backwave.chain() or @backwave.on_outcome",
}
TASK_ATTRIBUTE_SUGGESTIONS: Final[SuggestionTable] = {
    **_ENQUEUE_METHOD_SUGGESTIONS,
    _ENQUEUE_LATER_NAMES: "use using(run_after=...).enqueue()",
    "options s enqueue_many on_commit": "call it on backwave.job_of(task)",
}
HANDLE_ATTRIBUTE_SUGGESTIONS: Final[SuggestionTable] = {
    "result return_value latest_result": "use refresh().output",
    "get join": "use wait(timeout, raises=True).output",
    "ready is_ready done finished": "use refresh().is_finished",
    "status get_status is_failed is_queued is_started successful success failed": (
        "use refresh().state, which is a backwave.JobState"
    ),
    "errors traceback exc_info attempts retries started_at": "use history().attempts",
    "args kwargs": "use history().arguments",
    "info meta get_meta": "use refresh().progress or record.tags",
    "revoke abort": "use cancel(actor=...)",
    "forget": "use delete(actor=...)",
    "retry restore": "use requeue(actor=...)",
    "task_id job_id pk": "use id",
    "enqueued_at": "use created_at",
    "finished_at ended_at date_done": "use refresh().record.terminal_at",
    "name func_name task queue": "use record.wire_name or record.queue",
}
WORKFLOW_HANDLE_ATTRIBUTE_SUGGESTIONS: Final[SuggestionTable] = {
    "state successful failed": "use refresh().status",
    "ready is_ready done finished": "use refresh().is_finished",
    "get join": "use wait(timeout), and read outputs from backwave.find_jobs(workflow=handle.id)",
    "result results output children": "use the handles from backwave.find_jobs(workflow=handle.id)",
    "completed_count": "use refresh().counts",
    "revoke": "use cancel(actor=...)",
}
CONTEXT_ATTRIBUTE_SUGGESTIONS: Final[SuggestionTable] = {
    "id request job task": "use job_id, wire_name, attempt or queue",
    "retries attempts": "use attempt, which counts from 1",
    "max_retries": "use max_attempts",
    "retry": "raise backwave.RetryAfter(delay), or let the exception propagate",
    "update_state save_meta meta": "use progress(done, total) or add_tags()",
    "should_abort is_aborted abort_reason": "use cancelled or raise_if_cancelled()",
    "consume charge use_tokens": "use spend(limit, amount)",
    "acquire rate_limit": "use throttle(limit)",
    "sleep": "use wait() or snooze()",
}
PACKAGE_ATTRIBUTE_SUGGESTIONS: Final[SuggestionTable] = {
    "task shared_task db_task on_commit_task app Celery": "use @backwave.job",
    "periodic periodic_task db_periodic_task crontab": 'use @backwave.schedule("0 2 * * *")',
    "async_task send_task get_queue Queue": "use job.enqueue(), or backwave.enqueue(wire_name)",
    "AsyncResult TaskResult Job result fetch": "use backwave.JobHandle(job_id)",
    "TaskResultStatus JobStatus states": "use backwave.JobState",
    "current_task get_current_job TaskContext": "add the parameter ctx=backwave.context()",
    "group chord async_iter": "use backwave.parallel(...).then(...)",
    "async_chain": "use backwave.chain()",
    "signature": "use job.s()",
    "lock_task": 'declare limit=backwave.Limit("key", 1)',
    "RetryStrategy": "use backwave.Retry",
    "RetryTask": "raise backwave.RetryAfter",
    "Ignore Reject CancelExecution": "raise backwave.GiveUp",
    "SoftTimeLimitExceeded": "use backwave.JobTimedOut",
    "signal signals": "use @backwave.on_outcome",
    "Harness": "import it from backwave_django.testing",
}
_DEFAULT_GROUP_SETTING: Final = 'BACKWAVE["GROUPS"]["default"]'
SETTING_SUGGESTIONS: Final[SuggestionTable] = {
    "WORKERS CONCURRENCY WORKER_CONCURRENCY THREADS CONSUMER": (
        f'Set {_DEFAULT_GROUP_SETTING}["POOL_SIZE"].'
    ),
    "QUEUE TASK_QUEUES": f'Set {_DEFAULT_GROUP_SETTING}["QUEUES"].',
    "POLL": f'Set {_DEFAULT_GROUP_SETTING}["POLL_INTERVAL"].',
    "BACKEND BROKER_URL RESULT_BACKEND URL CONNECTION REDIS ORM": "Remove it. Jobs are stored in "
    'the database that BACKWAVE["DATABASE"] names.',
    "TASK_ALWAYS_EAGER ALWAYS_EAGER IMMEDIATE SYNC ASYNC": "In tests, use "
    "backwave_django.testing.Harness. While you develop, run: manage.py runpumps --reload.",
    "RETRIES MAX_RETRIES": 'Set BACKWAVE["RETRY"]["MAX_ATTEMPTS"], which counts the first attempt.',
    "TASK_TIME_LIMIT DEFAULT_TIMEOUT": 'Set BACKWAVE["TIMEOUT"].',
    "RESULTS RESULT_EXPIRES DEFAULT_RESULT_TTL SAVE_LIMIT": 'Set BACKWAVE["RETENTION"].',
    "BEAT_SCHEDULE TIMEZONE TIME_ZONE UTC CATCH_UP": "Use @backwave.schedule.",
    "TASK_ROUTES TASK_ANNOTATIONS": 'Set BACKWAVE["JOB_OPTIONS"].',
    "RECYCLE MAX_RSS": "Pass --max-jobs or --max-memory to runpumps.",
    "IMPORTS IMPORT_PATHS": "Import these modules in the jobs module of an installed app.",
    "POOLER": 'Set "DISABLE_SERVER_SIDE_CURSORS": True in DATABASES.',
    "DIRECT_URL": 'Add the URL to DATABASES, and set BACKWAVE["DIRECT_DATABASE"] to its alias.',
    "PURGE": 'To keep finished jobs forever, set BACKWAVE["RETENTION"] to None. Without that, '
    "they are deleted.",
    "SCHEDULES": 'If it has an "OWNER", set BACKWAVE["SCHEDULE_OWNER"] to that, or migrate will '
    "not update your schedules. To declare a schedule, use @backwave.schedule.",
}
COMMAND_FLAG_SUGGESTIONS: Final[SuggestionTable] = {
    "-c -w --concurrency --workers --autoscale": f'set {_DEFAULT_GROUP_SETTING}["POOL_SIZE"]',
    "-P -k --pool --worker-type --worker-class": (
        f'pass --processes N, or set {_DEFAULT_GROUP_SETTING}["POOL_TYPE"]'
    ),
    "--num-workers": "pass --processes N",
    "Queues -Q -q -X --queue-name --exclude-queues": "pass --queues A,B with the queues to serve",
    "--burst --batch --one-shot --run-once": "pass --drain",
    "--max-tasks --max-tasks-per-child": "pass --max-jobs N",
    "--max-memory-per-child": "pass --max-memory SIZE",
    "-B --beat --scheduler --with-scheduler": "remove it: pumps run the schedules",
    "-l --loglevel --log-level --logfile --verbose --quiet": 'set the logger "backwave" in LOGGING',
    "-A -a --app --backend": "remove it: pumps find the jobs of all installed apps",
    "-n --name --hostname --worker-id": "pass --group NAME to choose settings, or remove it",
    "--time-limit --soft-time-limit": 'set BACKWAVE["TIMEOUT"]',
    "--interval --delay --fetch-job-polling-interval": (
        f'set {_DEFAULT_GROUP_SETTING}["POLL_INTERVAL"]'
    ),
    "--shutdown-timeout --shutdown-graceful-timeout": (
        f'set {_DEFAULT_GROUP_SETTING}["SHUTDOWN_TIMEOUT"]'
    ),
    "--health-file": "pass --http-bind, and probe /readyz",
    "-D --detach --pid --pidfile": "remove it: run the command under systemd or in a container",
}


def find_suggestion(name: str, suggestions: SuggestionTable) -> str | None:
    """Return what replaces ``name`` from another task queue.

    Return ``None`` if ``suggestions`` has no entry for it.
    """
    return next((advice for names, advice in suggestions.items() if name in names.split()), None)


def unknown_option_hint(name: str, valid: Collection[str], suggestions: SuggestionTable) -> str:
    """Return the hint for an unknown option.

    The hint names the option's replacement, or else a similar option, or else all valid ones.
    """
    close_matches = [f"did you mean {option}?" for option in get_close_matches(name, valid, n=1)]
    fallback = close_matches[0] if close_matches else f"valid options: {', '.join(valid)}"
    return f"is not an option; {find_suggestion(name, suggestions) or fallback}"


def find_meant_parameters(value: object, parameters: Collection[str]) -> list[str]:
    """Return the parameters that an option's value seems to refer to.

    It may be a name, a list of names, or a string with placeholders such as ``"sync:{name}"``.
    """
    if isinstance(value, list | tuple):
        value = ",".join(item for item in value if isinstance(item, str))
    if not isinstance(value, str):
        return []
    # First read the value as a list of names, in which ``order.id`` refers to ``order``.
    names = [item.strip().partition(".")[0] for item in value.split(",")]
    if not set(names) <= set(parameters):
        # Find the names in placeholders: ``{name}``, ``%(name)s``, ``<name>`` and ``$name``.
        names = re.findall(r"(?:\{\s*|%\(|<|\$)(\w+)", value)
    return [name for name in dict.fromkeys(names) if name in parameters]


def has_placeholder(text: str) -> bool:
    """Return whether ``text`` has an unfilled ``{}``, ``{order.id}``, ``%s`` or ``%(id)d``."""
    return bool(re.search(r"\{[\w.]*\}|%(\(\w+\))?[sd]\b", text))


def find_parameters_meant_by_tag(tag: str, value: object, parameters: Collection[str]) -> list[str]:
    """Return the parameters that a tag's value seems to refer to.

    A plain word is an ordinary value, as in ``{"channel": "email"}``, unless it repeats the tag's
    name or names an ID.
    """
    return [
        name
        for name in find_meant_parameters(value, parameters)
        if name != value or tag in name or name.rpartition("_")[2] in {"id", "pk"}
    ]


def spell_key_function(names: Sequence[str], *, prefix: str = "") -> str:
    """Return the source of a function that builds a key from these parameters."""
    placeholders = ":".join(f"{{{name}}}" for name in names)
    return f'lambda {", ".join(names)}: f"{prefix}{placeholders}"'


def spell_key_source(names: Sequence[str]) -> str:
    """Return the source of a value for ``share``, ``by`` or ``about`` with these parameters."""
    return f'"{names[0]}"' if len(names) == 1 else spell_key_function(names)


def append_flag_suggestions(message: str) -> str:
    """Return argparse's ``message``, with advice for each flag known from other task queues."""
    if not message.startswith("unrecognized arguments"):
        return message
    # Find the words that look like ``--flag`` or ``-f``. If there are none, the arguments are
    # probably queues, which RQ takes without a flag.
    flags = re.findall(r"(?<!\S)(--[\w-]+|-\w)", message) or ["Queues"]
    flag_by_advice = {
        advice: flag
        for flag in flags
        if (advice := find_suggestion(flag, COMMAND_FLAG_SUGGESTIONS))
    }
    return "\n".join([message, *(f"{flag}: {advice}" for advice, flag in flag_by_advice.items())])


def suggest_on_attribute_error[C: type](suggestions: SuggestionTable) -> Callable[[C], C]:
    """Return a class decorator whose ``AttributeError`` says what replaces other queues' names.

    ``suggestions`` maps those names to the advice.
    """

    def getattr_with_suggestion(self: object, name: str) -> Any:
        if advice := find_suggestion(name, suggestions):
            message = f"{type(self).__name__!r} object has no attribute {name!r}: {advice}"
            raise AttributeError(message, name=name)
        # This raises Python's own error, or the one that a property has raised.
        return object.__getattribute__(self, name)

    def decorate(cls: C) -> C:
        cls.__getattr__ = getattr_with_suggestion  # type: ignore[attr-defined]  # Type checkers must not see it.
        return cls

    return decorate
