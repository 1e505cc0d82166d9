"""Implements ``BACKWAVE["CARRY"]``.

The setting passes context, such as the current tenant or language, from an enqueue to its job. Each
*entry* names two functions. The *reader* returns the current value, which is stored in a tag of the
new job. The *applier* is a context manager that activates the value around each attempt.

This module also has the helpers through which other modules use django-tenants, if it is installed.
"""

import json
import re
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from contextvars import Context, ContextVar, copy_context
from enum import Enum
from types import ModuleType
from typing import Any, Final, cast

from asgiref.sync import sync_to_async
from django.apps import apps
from django.db import connections
from django.utils.module_loading import import_string

from backwave_django.conf import get_config
from backwave_django.core.errors import ConfigurationError, InvalidOption
from backwave_django.jobs.tags import CARRY_TAG_PREFIX, TagValue, validate_tags
from backwave_django.logs import SafeLogger, warn_once
lazy from backwave_django.jobs.runtime import context_tenant
lazy from backwave_django.jobs.runtime.tenant_entries import find_tenant_entries

logger = SafeLogger("backwave.job")

_carried_values_check: Final[ContextVar[Callable[[], None] | None]] = ContextVar(
    "backwave_carried_values_check", default=None
)


class NoEntry(ConfigurationError):
    """Raised if a job carries a value that this process's ``CARRY`` has no entry for."""


def read_carried_tags() -> dict[str, TagValue]:
    """Return the current ``CARRY`` values as job tags.

    Raises ``InvalidOption`` for an invalid value.
    """
    tags: dict[str, TagValue] = {}
    for name, (reader_path, _apply) in get_config().carry.items():
        value = import_string(reader_path)()
        if isinstance(value, str) and not isinstance(value, Enum):
            value = str.__str__(value)
        try:
            if value is not None:
                tags[CARRY_TAG_PREFIX + name] = validate_tags({name: value})[name]
        except InvalidOption as error:
            hint = f"{error.hint}, or None: change what {reader_path} returns"
            raise InvalidOption(f'BACKWAVE["CARRY"]["{name}"]', value, hint) from None
    if tenants := import_tenants_module():
        tags |= tenants.build_tenant_id_tag(tags)
    return tags


def read_carried_tags_with_tenants() -> dict[str, TagValue]:
    """Like ``read_carried_tags``, but a commit callback reads the tenant that registered it."""
    tenants = import_tenants_module()
    # This function is only installed as the reader of ``CARRY`` if django-tenants is in use.
    assert tenants is not None, "see wiring"
    with tenants.in_commit_callback_tenant():
        return read_carried_tags()


def tenant_tags() -> dict[str, TagValue]:
    """Return the tags that identify the current tenant's jobs.

    The public schema has no such tags.
    """
    tenants = import_tenants_module()
    if tenants is None or tenants.current_non_public_schema() is None:
        return {}
    names = find_tenant_entries(tenants).tag_names | {tenants.TENANT_ID_TAG}
    return {name: value for name, value in read_carried_tags().items() if name in names}


def switch_to_public_schema() -> Any:
    """Return a context manager that switches to the public schema.

    The jobs of all tenants are accessible from there.
    """
    tenants = import_tenants_module()
    if tenants and tenants.current_non_public_schema():
        return tenants.in_public_schema()
    return ExitStack()


def current_tenant_schema() -> str | None:
    """Return the current tenant's schema.

    Returns ``None`` in the public schema, and without tenants.
    """
    tenants = import_tenants_module() if apps.apps_ready else None
    with suppress(AttributeError):  # The database's backend is not that of django-tenants.
        return None if tenants is None else cast("str | None", tenants.get_schema_for_new_job())
    return None


def uses_tenants() -> bool:
    """Return whether the project has django-tenants, together with its database backend."""
    tenants = import_tenants_module()
    return tenants is not None and hasattr(connections[tenants.database_alias()], "set_tenant")


def import_tenants_module() -> ModuleType | None:
    """Import and return ``backwave_django.tenants``.

    Returns ``None`` if django-tenants is not installed.
    """
    if not apps.is_installed("django_tenants"):
        return None
    from backwave_django import tenants  # noqa: PLC0415 - needs django-tenants' settings

    return tenants


def warn_if_key_ignores_carried_values(key: str, *, wire_name: str, tags: str) -> None:
    """Warn if a job puts a limit key on hold that other tenants may have too."""
    decoded_tags = json.loads(tags) if CARRY_TAG_PREFIX in tags and import_tenants_module() else {}
    values = [
        re.escape(str(decoded_tags[name]))
        for name in decoded_tags
        if name.startswith(CARRY_TAG_PREFIX)
    ]
    # Look for any carried value in the key, with no letter or digit directly before or after it.
    if values and not re.search(rf"(?<![^\W_])({'|'.join(values)})(?![^\W_])", key):
        warn_once(
            "%s holds a limit key that does not name its tenant, so it stops all tenants: "
            "if by= returns a tenant's own ID, add the schema name to it",
            wire_name,
        )


def check_carried_values() -> None:
    """Raise ``GiveUp`` if what the running job carries, such as its tenant, has been deleted."""
    if check := _carried_values_check.get():
        check()


@contextmanager
def apply_carried_values(tags: str, *, shares_threads: bool = False) -> Iterator[None]:
    """Activate the ``BACKWAVE["CARRY"]`` values in a job's ``tags`` for the block, in order.

    Pass ``shares_threads`` for an async job, which does not have a thread to itself.

    Raises ``NoEntry``, ``GiveUp`` for a deleted tenant, and the errors of the project's functions.
    An error while undoing the values is only logged.
    """
    stored = json.loads(tags)
    values = {
        name.removeprefix(CARRY_TAG_PREFIX): stored[name]
        for name in stored
        if str(name).startswith(CARRY_TAG_PREFIX)
    }
    entries = get_config().carry
    if unknown := values.keys() - entries.keys():
        raise NoEntry(
            f'The job carries {min(unknown)!r}, but BACKWAVE["CARRY"] has no such entry.',
            "Keep an entry until the jobs that carry its value have finished.",
        )
    stack = ExitStack()
    try:
        for name, (reader_path, applier_path) in entries.items():
            if name not in values:
                continue
            with _reject_thread_local_state(name, reader_path) if shares_threads else ExitStack():
                stack.enter_context(import_string(applier_path)(values[name]))
        if tenants := import_tenants_module():
            tenants.verify_job_tenant(stored)
            stack.callback(
                _carried_values_check.reset,
                _carried_values_check.set(tenants.make_tenant_deletion_check()),
            )
            tenants.install_per_schema_content_type_cache()
            alias = tenants.database_alias()
            stack.enter_context(
                context_tenant.share_tenant_with_context(alias, shares_threads=shares_threads)
            )
        yield
    finally:
        try:
            stack.close()
        except Exception:
            logger.exception("could not undo a value that a job carries")


@asynccontextmanager
async def aapply_carried_values(tags: str) -> AsyncIterator[None]:
    """Activate an async job's ``CARRY`` values for the block.

    They apply both to the job's context and to its database connections.
    """
    manager = apply_carried_values(tags, shares_threads=True)
    if CARRY_TAG_PREFIX not in tags:
        # Without carried values there is no query, so stay on the event loop. Otherwise a finished
        # job could time out while it waited for a thread to exit this block.
        with manager:
            yield
        return

    def enter() -> Context:
        # Each ``sync_to_async`` call runs in a new context, but ``ContextVar.reset`` only works in
        # the context of its ``set``. So enter and exit in one context, and copy its values out.
        carry_context = copy_context()
        carry_context.run(manager.__enter__)
        for variable, value in carry_context.items():
            variable.set(value)
        return carry_context

    carry_context = await sync_to_async(enter)()
    try:
        yield
    finally:
        await sync_to_async(carry_context.run)(manager.__exit__, None, None, None)


@contextmanager
def _reject_thread_local_state(name: str, reader_path: str) -> Iterator[None]:
    """Raise if the block stores a ``CARRY`` value in a thread-local.

    That is unsafe, because async jobs share threads.
    """
    read: Callable[[], object] = import_string(reader_path)
    value_before = Context().run(read)
    connections_before = _snapshot_connection_state()
    yield
    # An empty ``Context`` sees no context variables. If the value has changed there, and is not
    # kept on a database connection, it must be in a thread-local.
    if _snapshot_connection_state() == connections_before and Context().run(read) != value_before:
        raise ConfigurationError(
            f'BACKWAVE["CARRY"]["{name}"] keeps its value in the thread, but async jobs share '
            "threads.",
            "Use a ContextVar or asgiref.local.Local instead of threading.local.",
        )


def _snapshot_connection_state() -> list[dict[str, Any]]:
    return [dict(vars(connection)) for connection in connections.all(initialized_only=True)]
