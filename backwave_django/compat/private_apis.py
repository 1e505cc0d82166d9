"""The private names of other libraries that Backwave uses, and its process-wide patches.

A library may change these in any release. So a node looks for each of them when it starts, and logs
what a missing one means. Code that has no fallback either fails with an ``AttributeError`` that
names it, or calls ``raise_if_apis_missing`` if its failure would be misleading.

``tests/compat/`` tests each entry, and fails if the source uses a name that is not listed. Names
that a library documents despite their underscore, such as a model's ``_meta``, are left out. Others
without an underscore are listed because they are undocumented.
"""

import inspect
import sys
from collections.abc import Iterator
from functools import cache
from typing import Final

import django
from msgspec import Struct

from backwave_django.core.errors import ConfigurationError
from backwave_django.logs import warn_once


class PrivateLibraryApi(Struct, frozen=True):
    """An attribute of another library. ``owner`` is ``module`` or ``module:name``."""

    owner: str
    name: str
    #: What happens if the library no longer has it.
    consequence: str
    #: The first version of Django that has it.
    since_django: tuple[int, int] = (0, 0)

    def __str__(self) -> str:
        return f"{self.owner.replace(':', '.')}.{self.name}"

    def is_missing(self) -> bool:
        """Return whether the library no longer has this attribute.

        The result is false if this process has not imported the owner's module.
        """
        module, _, owner_name = self.owner.partition(":")
        if (owner := sys.modules.get(module)) is None or self.since_django > django.VERSION[:2]:
            return False
        return not has_class_or_instance_attribute(
            getattr(owner, owner_name, None) if owner_name else owner, self.name
        )


def _apis_from_paths(consequence: str, *paths: str) -> Iterator[PrivateLibraryApi]:
    for path in paths:
        owner, _, name = path.rpartition(".")
        yield PrivateLibraryApi(owner, name, consequence)


#: These tell whether the tasks of an async job are working, or only waiting for each other.
TASK_STATE: Final = tuple(
    _apis_from_paths(
        "async jobs cannot run durable steps concurrently",
        "asyncio:Task._fut_waiter",
        "asyncio:Task._callbacks",
        "asyncio.tasks:_GatheringFuture._children",
    )
)

PRIVATE_NAMES: Final = (
    # The standard library
    *TASK_STATE,
    *_apis_from_paths("workers cannot start", "importlib._imp"),
    *_apis_from_paths(
        "an interrupted job fails with an AttributeError, and may block logging",
        "logging._lock",
        "logging._handlerList",
    ),
    *_apis_from_paths(
        "an asyncio timeout around a durable wait is ignored instead of refused",
        "asyncio:BaseEventLoop._scheduled",
        "asyncio:TimerHandle._callback",
        "asyncio:TimerHandle._args",
        "asyncio:Timeout._task",
        "asyncio.tasks._release_waiter",
    ),
    *_apis_from_paths(
        "mail with MIME attachments cannot be enqueued", "email.message:Message._payload"
    ),
    *_apis_from_paths(
        "importing an unknown name from backwave_django gives no advice",
        "importlib._bootstrap._handle_fromlist",
    ),
    *_apis_from_paths(
        "forked processes may keep the connections of Celery's result backend",
        "multiprocessing.util._run_after_forkers",
    ),
    *_apis_from_paths(
        "an HTTPError may not be saved with a remembered call",
        "tempfile:_TemporaryFileWrapper._closer",
    ),
    *_apis_from_paths(
        "jobs in a web process cannot use thread pools while it exits", "threading._register_atexit"
    ),
    # Sentry
    *_apis_from_paths(
        "Sentry's spans, logs and metrics may contain the secrets of jobs",
        "sentry_sdk:Scope._event_processors",
    ),
    # Pydantic
    *_apis_from_paths(
        "Pydantic models may not be stored or restored correctly",
        "pydantic.root_model:RootModel.__private_attributes__",
        "pydantic.root_model:RootModel.__pydantic_complete__",
        "pydantic.root_model:RootModel.__pydantic_decorators__",
        "pydantic.root_model:RootModel.__pydantic_extra__",
        "pydantic.root_model:RootModel.__pydantic_fields__",
        "pydantic.root_model:RootModel.__pydantic_fields_complete__",
        "pydantic.root_model:RootModel.__pydantic_fields_set__",
        "pydantic.root_model:RootModel.__pydantic_generic_metadata__",
        "pydantic.root_model:RootModel.__pydantic_private__",
        "pydantic.root_model:RootModel.__pydantic_root_model__",
    ),
    # Django and asgiref
    *_apis_from_paths(
        "enqueues, transactions or the connections of jobs may fail",
        *(
            f"django.db.backends.base.base:BaseDatabaseWrapper.{name}"
            for name in (
                "allow_thread_sharing",
                "atomic_blocks",
                "autocommit",
                "chunked_cursor",
                "closed_in_transaction",
                "commit",
                "connect",
                "ensure_connection",
                "errors_occurred",
                "execute_wrappers",
                "get_new_connection",
                "in_atomic_block",
                "inc_thread_sharing",
                "init_connection_state",
                "is_usable",
                "needs_rollback",
                "run_on_commit",
                "savepoint_ids",
                "timezone_name",
                "validate_no_broken_transaction",
                "validate_thread_sharing",
            )
        ),
    ),
    *_apis_from_paths(
        "the transaction of a TestCase counts as one of the project's",
        "django.db.transaction:Atomic._from_testcase",
    ),
    *_apis_from_paths("the health and metrics views fail", "django.utils.log.log_response"),
    *_apis_from_paths(
        "ctx.chunks() fails for querysets", "django.db.models:QuerySet._iterable_class"
    ),
    *_apis_from_paths(
        "any thread may use an async job's connection",
        "django.db.backends.base.base:BaseDatabaseWrapper._thread_ident",
    ),
    *_apis_from_paths(
        "a job that catches an IntegrityError may cost a connection",
        "django.db.backends.base.base:BaseDatabaseWrapper.rollback_exc",
    ),
    *_apis_from_paths(
        "runpumps behaves as it does under call_command()",
        "django.core.management:BaseCommand._called_from_command_line",
    ),
    PrivateLibraryApi(
        "django.core.mail:EmailMessage",
        "_connection",
        "mail that names its own connection may not be stored",
        since_django=(6, 1),
    ),
    *_apis_from_paths(
        "mail cannot be enqueued for the SMTP backend",
        "django.core.mail.backends.smtp:EmailBackend._send",
    ),
    *_apis_from_paths(
        "the results of Django's tasks have no return value",
        "django.tasks.base:TaskResult._return_value",
        "django_tasks.base:TaskResult._return_value",
    ),
    *_apis_from_paths(
        "async jobs use ThreadSensitiveContext(executor)",
        "asgiref.sync:SyncToAsync.context_to_thread_executor",
        "asgiref.sync:SyncToAsync.thread_sensitive_context",
    ),
    *_apis_from_paths(
        "the stack of a job in async_to_sync is incomplete or missing",
        "asgiref.sync:AsyncToSync.loop_thread_executors",
        "asgiref.current_thread_executor:CurrentThreadExecutor.run_until_future",
    ),
    # PostgreSQL
    *_apis_from_paths(
        "each attempt opens new connections",
        "django.db.backends.postgresql.base:DatabaseWrapper._configure_connection",
        "psycopg:Connection._autocommit",
        "psycopg:Connection._begin_statement",
        "psycopg:Connection._notice_handlers",
        "psycopg.generators.execute",
    ),
    *_apis_from_paths("only TCP notices a server that hangs", "psycopg:Connection.wait"),
    # MySQL
    *_apis_from_paths(
        "each attempt may ask a reused connection for the server's version again",
        "django.db.backends.mysql.base:DatabaseWrapper.mysql_is_mariadb",
        "django.db.backends.mysql.base:DatabaseWrapper.mysql_server_data",
        "django.db.backends.mysql.base:DatabaseWrapper.mysql_version",
    ),
    # Celery and Kombu
    *_apis_from_paths(
        "Celery's tasks cannot be loaded",
        "celery._state._get_active_apps",
        "celery.app.base:Celery._fixups",
        "celery.app.task:Task._get_exec_options",
    ),
    *_apis_from_paths(
        "Celery's tasks that are revoked or lost get no result",
        "celery.worker.request:Request._announce_revoked",
        "celery.worker.request:Request._context",
    ),
    *_apis_from_paths(
        "the backwave:// result backend does not work",
        "celery.backends.base:Backend._call_task_errbacks",
        "celery.backends.base:Backend._ensure_not_eager",
        "celery.backends.base:Backend._get_result_meta",
        "celery.backends.base:KeyValueStoreBackend._store_result",
        "celery.result:AsyncResult._maybe_set_cache",
    ),
    *_apis_from_paths(
        "the backwave:// broker does not work",
        "kombu.transport.virtual:Channel._delete",
        "kombu.transport.virtual:Channel._get",
        "kombu.transport.virtual:Channel._inplace_augment_message",
        "kombu.transport.virtual:Channel._lookup",
        "kombu.transport.virtual:Channel._purge",
        "kombu.transport.virtual:Channel._size",
        "kombu.transport.virtual:Transport._deliver",
    ),
    # Optional integrations
    *_apis_from_paths(
        "Anymail checks a message only when it is sent",
        "anymail.backends.base:AnymailBaseBackend._send",
    ),
    # Web servers. gunicorn's worker is found on the stack, and uvicorn's server by its handler.
    *_apis_from_paths(
        "with_pumps cannot tell when gunicorn is stopping",
        "gunicorn.workers.base:Worker.alive",
        "gunicorn.workers.base:Worker.cfg",
        "gunicorn.workers.base:Worker.max_requests",
        "gunicorn.workers.base:Worker.nr",
    ),
    *_apis_from_paths(
        "with_pumps does not warn of --lifespan off",
        "uvicorn.config:Config.lifespan",
        "uvicorn.server:Server.config",
        "uvicorn.server:Server.handle_exit",
    ),
    # Django's test runner
    *_apis_from_paths(
        "the test harness's run_twice leaves rolled-back mail in the outbox",
        "django.test.utils._TestState",
    ),
)


class ProcessChange(Struct, frozen=True, kw_only=True):
    """A change that other code in the process can notice. The strings are Markdown for users."""

    what: str
    processes: str
    why: str
    #: The attributes that the change relies on, and that a library might remove.
    apis: tuple[PrivateLibraryApi, ...] = ()


#: What Backwave changes for the whole process, by subject. Objects that it creates itself are not
#: listed. ``python -m tests.tools.reference`` writes ``docs/reference/patches.md`` from this.
PROCESS_CHANGES: Final = {
    "Python": (
        ProcessChange(
            what="`Logger.isEnabledFor`, `Logger.handle` and `Logger.callHandlers` are wrapped.",
            processes="Workers and job processes",
            why="To store each attempt's log, including `INFO` lines that no handler wants. "
            "Lines outside jobs are handled as before. loguru's `InterceptHandler` recipe takes a "
            "wrapper for the caller, so have it use the record's `name`, `funcName` and `lineno`.",
            apis=tuple(
                _apis_from_paths(
                    "attempts do not keep all their log lines",
                    "logging:Logger.callHandlers",
                    "logging:Logger.isEnabledFor",
                    "logging:Logger.handle",
                )
            ),
        ),
        ProcessChange(
            what="The `backwave` logger gets a handler for standard error, unless its lines "
            "already reach one. `--verbosity` sets its level.",
            processes="`runpumps`",
            why="To show what the worker does without a `LOGGING` setting.",
        ),
        ProcessChange(
            what="`sys.setswitchinterval` is lowered to 0.5 ms, and then restored.",
            processes="Workers, job processes and the harness, while they search for jobs that can "
            "start or wait for a strict rate",
            why="To get the GIL back sooner from a job that computes.",
            apis=tuple(_apis_from_paths("jobs under limits do not start", "sys.setswitchinterval")),
        ),
        ProcessChange(
            what="SIGTERM and SIGINT get handlers. Under an ASGI server, `with_pumps` wraps the "
            "server's handlers instead.",
            processes="`runpumps`, job processes, and commands while they act on many jobs",
            why="To stop gracefully. A job process leaves that decision to its worker.",
        ),
        ProcessChange(
            what="SIGTERM, SIGINT, SIGPIPE and SIGCHLD get their handlers back after each job.",
            processes="Job processes that are reused",
            why="So that one job's handlers can't kill the next job, or hide its exit codes.",
        ),
        ProcessChange(
            what="SIGTERM is blocked during a fork, and the child gets its default action back.",
            processes="Workers and job processes",
            why="So that `multiprocessing` can end the processes that a job has started.",
        ),
        ProcessChange(
            what="`NOTIFY_SOCKET` is removed from the environment.",
            processes="Workers",
            why="So that a job's programs can't report to systemd in the worker's name.",
        ),
        ProcessChange(
            what="The garbage collector is paused for a moment.",
            processes="Workers and job processes on Python 3.11, while they sample a stack",
            why="A collection at that moment can deadlock Python.",
        ),
        ProcessChange(
            what="`gc.freeze()` is called before forking and when a pool's process starts, and "
            "`faulthandler` is used to write stacks.",
            processes="Job processes and Celery's prefork pool",
            why="To share memory between forks, to keep collections short, and to show where a job "
            "has crashed or hung.",
        ),
        ProcessChange(
            what="`RLIMIT_DATA` is lowered.",
            processes="The process of a job with a `memory_limit`",
            why="To enforce that limit.",
        ),
        ProcessChange(
            what="`oom_score_adj` is raised to 1000. The programs that a job starts inherit it.",
            processes="Job processes on Linux",
            why="So that the kernel kills a job's process rather than the worker when memory runs "
            "out.",
        ),
    ),
    "Django": (
        ProcessChange(
            what="`connections.create_connection` is wrapped.",
            processes="Workers and job processes",
            why="To hand connections to attempts, and to clean them afterwards. Django has no "
            "signal for a new connection object.",
            apis=tuple(
                _apis_from_paths(
                    "each attempt opens new connections", "django.db:connections.create_connection"
                )
            ),
        ),
        ProcessChange(
            what="The `OPTIONS` of PostgreSQL and MySQL databases get a `connect_timeout`, and "
            "those of PostgreSQL also get TCP keepalives and `tcp_user_timeout`. Your own "
            "values are kept.",
            processes="`runpumps` on the command line, and job processes",
            why="So that a job doesn't wait forever for a server that the network has cut off.",
        ),
        ProcessChange(
            what="The connections of a job's own threads get an execute wrapper, and their "
            "`commit` is wrapped. They also get the settings with which PostgreSQL notices a "
            "dead client.",
            processes="Job processes",
            why="To cancel their SQL too before the process is killed.",
        ),
        ProcessChange(
            what="Django's connection pools get a `min_size` of 0, and a short `max_idle`.",
            processes="Job processes that are reused",
            why="Such a process runs one job at a time, so it needs no spare connections.",
        ),
        ProcessChange(
            what="`MigrationGraph.leaf_nodes` is wrapped.",
            processes="`migrate`, while it has migrations of Backwave to apply",
            why="To apply those first, because your data migrations may enqueue jobs.",
            apis=tuple(
                _apis_from_paths(
                    "Backwave's migrations are not applied first",
                    "django.db.migrations.graph:MigrationGraph.leaf_nodes",
                )
            ),
        ),
        ProcessChange(
            what="`Migration.apply` is wrapped, for Backwave's own migrations only.",
            processes="`migrate`",
            why="So that an interrupted upgrade can resume.",
            apis=tuple(_apis_from_paths("migrate fails", "django.db.migrations:Migration.apply")),
        ),
        ProcessChange(
            what="The `django.request` logger gets a filter.",
            processes="Every process that loads the admin",
            why="To turn the error of a live update during a database outage into a warning. An "
            "open page would otherwise keep emailing your `ADMINS`.",
        ),
    ),
    "Tests": (
        ProcessChange(
            what="The `datetime` class in `django.utils.timezone` is replaced.",
            processes="An open harness with `virtual_now=True`",
            why="So that `timezone.now()` returns the virtual time.",
            apis=tuple(
                _apis_from_paths(
                    "the test harness cannot set the time", "django.utils.timezone.datetime"
                )
            ),
        ),
        ProcessChange(
            what="The `send_messages` method of the in-memory email backend is wrapped.",
            processes="The harness, while it runs a job",
            why="To notice email that a job would send twice, or that a rollback would undo.",
            apis=tuple(
                _apis_from_paths(
                    "the test harness cannot run jobs",
                    "django.core.mail.backends.locmem:EmailBackend.send_messages",
                )
            ),
        ),
        ProcessChange(
            what="The test's connections get a wrapper for `on_commit`, and during a job for "
            "`ops.for_update_sql`.",
            processes="An open harness inside a test's transaction",
            why="To run commit callbacks, and to refuse `select_for_update()` outside "
            "`atomic()`, as in production.",
        ),
        ProcessChange(
            what="An SQLite database in memory is moved to a temporary file, and back afterwards.",
            processes="`runpumps` in a test",
            why="Connections to a database in memory don't wait for each other's locks.",
        ),
    ),
    "django-tenants": (
        ProcessChange(
            what="The database backend's `on_commit` and `run_and_clear_commit_hooks` are wrapped.",
            processes="Every process, if you set `CARRY`",
            why="So that a commit callback enqueues its jobs for the tenant that registered it.",
            apis=tuple(
                _apis_from_paths(
                    "on_commit callbacks may run in another tenant",
                    "django.db.backends.base.base:BaseDatabaseWrapper.on_commit",
                    "django.db.backends.base.base:BaseDatabaseWrapper.run_and_clear_commit_hooks",
                )
            ),
        ),
        ProcessChange(
            what="The cache of `ContentType.objects` is replaced by one per schema.",
            processes="Every process that runs a tenant's job",
            why="The IDs of content types differ between tenants, whose jobs run at the same time.",
            apis=tuple(
                _apis_from_paths(
                    "jobs may see the content types of another tenant",
                    "django.contrib.contenttypes.models:ContentTypeManager._cache",
                )
            ),
        ),
    ),
    "Sentry": (
        ProcessChange(
            what="Global event processors are added.",
            processes="Every process with Sentry's SDK in which Backwave logs a line or runs a job",
            why="To keep Backwave's local variables out of events, and to report each failure "
            "only once.",
        ),
        ProcessChange(
            what="The client's `before_send_span`, `before_send_log` and `before_send_metric` "
            "options are wrapped. Your own callbacks still run.",
            processes="Every process that runs jobs and reports them to Sentry",
            why="To mask the secrets of jobs.",
        ),
    ),
    "Celery": (
        ProcessChange(
            what="`celery.app.amqp.saferepr` is replaced.",
            processes="Every process that uses `backwave://`, or that has imported Celery while "
            "Django's settings name no broker",
            why="To tell your own `argsrepr`, which hides a task's arguments, from Celery's "
            "default.",
            apis=tuple(
                _apis_from_paths(
                    "the arguments of Celery's tasks may appear in logs", "celery.app.amqp.saferepr"
                )
            ),
        ),
        ProcessChange(
            what="A database router is put in front of yours, if you have any.",
            processes="The same processes",
            why="So that a chord reads the results of django-celery-results from the primary.",
            apis=tuple(
                _apis_from_paths(
                    "a chord may read its results from a replica", "django.db:router.routers"
                )
            ),
        ),
        ProcessChange(
            what="Celery's Django fixup for workers is turned off.",
            processes="Every process in which Backwave loads your tasks",
            why="It would set Django up again, and close connections around each task.",
            apis=tuple(
                _apis_from_paths(
                    "Celery sets Django up a second time",
                    "celery.fixups.django:DjangoFixup.worker_fixup",
                )
            ),
        ),
        ProcessChange(
            what="A task's `run`, `on_replace`, `signature_from_request` and custom `__call__` "
            "are wrapped.",
            processes="Every process that runs the task as a job",
            why="To apply time limits, and to turn retries and replacements into attempts and "
            "jobs.",
            apis=tuple(
                _apis_from_paths(
                    "Celery's tasks cannot run",
                    "celery.app.task:Task.run",
                    "celery.app.task:Task.__call__",
                    "celery.app.task:Task.on_replace",
                    "celery.app.task:Task.signature_from_request",
                )
            ),
        ),
        ProcessChange(
            what="The result backend's methods that store, read and wait for results, or call "
            "errbacks, are wrapped.",
            processes="Every process that sends or runs a task through Backwave, or uses its "
            "result backend",
            why="To respect transactions and the harness, to count each member of a chord "
            "once, and to call each errback once.",
            apis=tuple(
                _apis_from_paths(
                    "Celery's results cannot be stored or read",
                    "celery.backends.base:BaseBackend.chord_error_from_stack",
                    "celery.backends.base:BaseBackend.get_task_meta",
                    "celery.backends.base:BaseBackend.iter_native",
                    "celery.backends.base:BaseBackend.mark_as_done",
                    "celery.backends.base:BaseBackend.mark_as_failure",
                    "celery.backends.base:BaseBackend.mark_as_retry",
                    "celery.backends.base:BaseBackend.on_chord_part_return",
                    "celery.backends.base:BaseBackend.store_result",
                    "celery.backends.base:BaseBackend.wait_for_pending",
                )
            ),
        ),
        ProcessChange(
            what="`celery.app.trace.traceback_clear` is turned off.",
            processes="`runpumps --pdb`, and the harness while it runs a job",
            why="So that a debugger can show the variables of a failed task.",
            apis=tuple(
                _apis_from_paths(
                    "a debugger may see no variables in Celery's tasks",
                    "celery.app.trace.traceback_clear",
                )
            ),
        ),
        ProcessChange(
            what="The callbacks of commands such as `inspect` and `worker` are wrapped.",
            processes="The `celery` program",
            why="To set Django up, and to refuse `worker` and `events`. This affects only apps "
            "that use `backwave://`.",
            apis=tuple(
                _apis_from_paths(
                    "Celery's commands do not set Django up, and celery worker is not refused",
                    "click:Command.callback",
                )
            ),
        ),
        ProcessChange(
            what="The `celery` logger gets a handler for errors that no other handler would get.",
            processes="Workers that run Celery's tasks",
            why="To show the exceptions that Celery only logs, as from a signal's receiver.",
        ),
        ProcessChange(
            what="SIGUSR1 gets a handler, unless it has one.",
            processes="Workers that run Celery's tasks",
            why="To print the stacks of all threads, as a Celery worker does.",
        ),
        ProcessChange(
            what="SIGUSR1, SIGURG and SIGHUP get handlers, loggers without a handler may get one,"
            " and `sys.stdout` and `sys.stderr` are redirected.",
            processes="Celery's prefork pool",
            why="To interrupt tasks, shut down and log as a Celery worker does.",
        ),
    ),
}

PATCHES: Final = tuple(
    api for changes in PROCESS_CHANGES.values() for change in changes for api in change.apis
)


def has_class_or_instance_attribute(owner: object, name: str) -> bool:
    """Return whether ``owner`` or its instances have the attribute ``name``.

    A class also counts if one of its methods uses that name. This finds instance attributes without
    creating an instance.
    """
    if hasattr(owner, name):
        return True
    # ``co_names`` has the names of the attributes that a method's code reads or assigns.
    members = (member for base in getattr(owner, "__mro__", ()) for member in vars(base).values())
    methods = (inspect.unwrap(member) for member in members if inspect.isfunction(member))
    return any(name in member.__code__.co_names for member in methods if inspect.isfunction(member))


@cache
def describe_missing_apis(apis: tuple[PrivateLibraryApi, ...]) -> tuple[str, ...]:
    """Return a message for each of ``apis`` that is missing from a library that is loaded."""
    return tuple(
        f"{api} has changed, so {api.consequence}; upgrade Backwave"
        for api in apis
        if api.is_missing()
    )


def log_missing_apis() -> None:
    """Log a warning for each private or patched name that is missing.

    Each warning is logged once per process.
    """
    for message in describe_missing_apis(PRIVATE_NAMES + PATCHES):
        warn_once("%s", message, logger="backwave.pump")


def raise_if_apis_missing(apis: tuple[PrivateLibraryApi, ...]) -> None:
    """Raise ``ConfigurationError`` if one of ``apis`` is missing."""
    if messages := describe_missing_apis(apis):
        raise ConfigurationError(messages[0])
