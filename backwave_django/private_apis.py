"""The private names of other libraries that Backwave uses, and its process-wide patches.

A library may change these in any release. So a node looks for each of them when it starts, and logs
what a missing one means. Code that has no fallback either fails with an ``AttributeError`` that
names it, or calls ``raise_if_apis_missing`` if its failure would be misleading.

``tests/private_apis/`` tests each entry, and fails if the source uses a name that is not listed.
Names that a library documents despite their underscore, such as a model's ``_meta``, are left out.
Others without an underscore are listed because they are undocumented.
"""

import inspect
import sys
from collections.abc import Iterator
from functools import cache
from typing import Final

from msgspec import Struct

from backwave_django.core.errors import ConfigurationError
from backwave_django.logs import warn_once


class PrivateLibraryApi(Struct, frozen=True):
    """An attribute of another library. ``owner`` is ``module`` or ``module:name``."""

    owner: str
    name: str
    #: What happens if the library no longer has it.
    consequence: str

    def __str__(self) -> str:
        return f"{self.owner.replace(':', '.')}.{self.name}"

    def is_missing(self) -> bool:
        """Return whether the library no longer has this attribute.

        The result is false if this process has not imported the owner's module.
        """
        module, _, owner_name = self.owner.partition(":")
        if (owner := sys.modules.get(module)) is None:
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
        "a job's process may leave a temporary folder behind",
        "multiprocessing.process:BaseProcess._config",
    ),
    *_apis_from_paths(
        "an HTTPError may not be saved with a remembered call",
        "tempfile:_TemporaryFileWrapper._closer",
    ),
    *_apis_from_paths(
        "jobs in a web process cannot use thread pools while it exits", "threading._register_atexit"
    ),
    # Django's querysets
    *_apis_from_paths(
        "schedules with each cannot read their rows",
        "django.db.models.sql.query:Query.is_sliced",
        "django.db.models.sql.query:Query.combinator",
        "django.db.models.sql.query:Query.distinct_fields",
        "django.db.models.sql.query:Query.select_for_update",
        "django.db.models.sql.query:Query.annotations",
        "django.db.models.sql.query:Query.alias_map",
        "django.db.models.sql.query:Query.clear_where",
        "django.db.models.sql.query:Query.standard_ordering",
        "django.db.models.sql.datastructures:Join.join_field",
        "django.db.models.sql.datastructures:Join.parent_alias",
        "django.db.models.expressions:BaseExpression.flatten",
        "django.db.models.expressions:Col.alias",
        "django.db.models.expressions:Col.target",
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
        "the async ORM fails inside a job's asyncio.run()", "asyncio._set_running_loop"
    ),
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
                "dec_thread_sharing",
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
    *_apis_from_paths(
        "the admin's dashboard and its Failures page fail",
        "django.contrib.admin.sites.all_sites",
        "django.db.models.sql.query:Query.has_filters",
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
        "async jobs use ThreadSensitiveContext(executor), and asyncio.run() in a job shares a "
        "connection with other jobs",
        "asgiref.sync:SyncToAsync.context_to_thread_executor",
        "asgiref.sync:SyncToAsync.thread_sensitive_context",
    ),
    *_apis_from_paths("jobs fail with django-tenants", "asgiref.sync:AsyncToSync.executors"),
    *_apis_from_paths(
        "the async ORM fails inside a job's asyncio.run(), and stacks in async_to_sync are missing",
        "asgiref.sync:AsyncToSync.loop_thread_executors",
    ),
    *_apis_from_paths(
        "the stack of a job in async_to_sync is incomplete or missing",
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


#: The names that Backwave replaces or wraps for the whole process. ``docs/reference/patches.md``
#: tells users of each change.
PATCHES: Final = (
    *_apis_from_paths(
        "attempts do not keep all their log lines",
        "logging:Logger.callHandlers",
        "logging:Logger.isEnabledFor",
        "logging:Logger.handle",
    ),
    *_apis_from_paths("jobs under limits do not start", "sys.setswitchinterval"),
    *_apis_from_paths(
        "each attempt opens new connections", "django.db:connections.create_connection"
    ),
    *_apis_from_paths(
        "a ThreadSensitiveContext in a job's asyncio.run() gets no thread of its own",
        "asgiref.sync:ThreadSensitiveContext.__aenter__",
    ),
    *_apis_from_paths(
        "Backwave's migrations are not applied first",
        "django.db.migrations.graph:MigrationGraph.leaf_nodes",
    ),
    *_apis_from_paths("migrate fails", "django.db.migrations:Migration.apply"),
    *_apis_from_paths("the test harness cannot set the time", "django.utils.timezone.datetime"),
    *_apis_from_paths(
        "the test harness cannot run jobs",
        "django.core.mail.backends.locmem:EmailBackend.send_messages",
    ),
    *_apis_from_paths(
        "on_commit callbacks may run in another tenant",
        "django.db.backends.base.base:BaseDatabaseWrapper.on_commit",
        "django.db.backends.base.base:BaseDatabaseWrapper.run_and_clear_commit_hooks",
    ),
    *_apis_from_paths(
        "the coroutines of a tenant's job run in the public schema",
        "django.utils.connection:BaseConnectionHandler.__getitem__",
    ),
    *_apis_from_paths(
        "jobs may see the content types of another tenant",
        "django.contrib.contenttypes.models:ContentTypeManager._cache",
    ),
    *_apis_from_paths(
        "the arguments of Celery's tasks may appear in logs", "celery.app.amqp.saferepr"
    ),
    *_apis_from_paths("a chord may read its results from a replica", "django.db:router.routers"),
    *_apis_from_paths(
        "Celery sets Django up a second time",
        "celery.fixups.django:DjangoFixup.worker_fixup",
    ),
    *_apis_from_paths(
        "Celery's tasks cannot run",
        "celery.app.task:Task.run",
        "celery.app.task:Task.__call__",
        "celery.app.task:Task.on_replace",
        "celery.app.task:Task.replace",
    ),
    *_apis_from_paths(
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
    ),
    *_apis_from_paths(
        "a debugger may see no variables in Celery's tasks",
        "celery.app.trace.traceback_clear",
    ),
    *_apis_from_paths(
        "Celery's commands do not set Django up, and celery worker is not refused",
        "click:Command.callback",
    ),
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
