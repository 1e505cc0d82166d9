"""Checks of settings that suit either async jobs or plain ones, and not both."""

from __future__ import annotations

from typing import Final

from django.core import checks
from django.utils.module_loading import import_string

from backwave_django import conf
from backwave_django.checks.settings import Messages, config_check
from backwave_django.jobs.declare.registry import registry

#: Threads are cheap up to here. PostgreSQL allows 100 connections by default.
_MAX_THREADS: Final = 200


@config_check
def check_event_loop(config: conf.Config) -> Messages:
    """Warn about settings that make each of very many jobs take a thread."""
    yield from _sync_middleware_warnings(config)
    yield from _sync_job_warnings(config)


def _sync_middleware_warnings(config: conf.Config) -> Messages:
    names = [job_type.wire_name for job_type in registry.all() if job_type.is_async]
    for path in config.middleware if names else ():
        try:
            is_capable = getattr(import_string(path), "async_capable", False)
        except ImportError:
            continue  # check_paths reports this
        if not is_capable:
            yield checks.Warning(
                f"Middleware {path!r} is for plain functions only, so each running async job, such "
                f"as one of {names[0]!r}, takes a thread.",
                hint="Make it wrap async handlers too, and decorate it with Django's "
                "sync_and_async_middleware.",
                id="backwave.W010",
            )


def _sync_job_warnings(config: conf.Config) -> Messages:
    for group in config.groups.values():
        plain = [
            job_type.wire_name
            for job_type in registry.all()
            if job_type.queue in group.queues and not job_type.is_async
        ]
        if plain and group.pool_size > _MAX_THREADS:
            yield checks.Warning(
                f'Group "{group.name}" runs up to {group.pool_size} jobs at the same time, and '
                f"each job of {plain[0]!r} takes a thread, and perhaps a database connection.",
                hint="Give async jobs a queue and a group of their own, and this group fewer "
                "slots.",
                id="backwave.W013",
            )
