"""The project's Celery apps that use Backwave, and their options for it."""

from __future__ import annotations

from fnmatch import fnmatchcase
from typing import Any, Final, NoReturn

from celery import _state
from celery.app import app_or_default
from kombu.utils.functional import maybe_list
from msgspec import Struct

from backwave_django.core.errors import InvalidOption
from backwave_django.core.settings.validators import one_of

SCHEME: Final = "backwave"
OPTIONS: Final = ("priorities", "outside_transaction", "pool", "llen")
NO_REDIS: Final = (
    "backwave:// has no Redis client: this code needs Redis itself. If it only counts waiting "
    'tasks with channel.client.llen, set "llen": True in the broker transport options'
)


def is_ours(url: object) -> bool:
    """Return whether a broker or backend URL names Backwave."""
    return isinstance(url, str) and url.partition(":")[0] == SCHEME


def our_apps() -> list[Any]:
    """Return the Celery apps whose broker is Backwave, the current app first."""
    current = app_or_default()
    apps = sorted(_state._get_active_apps(), key=lambda app: app is not current)  # noqa: SLF001 - no public list
    return [app for app in apps if is_ours(app.conf.broker_write_url)]


def main_app() -> Any:
    """Return the first Celery app whose broker is Backwave, or else Celery's current app."""
    return next(iter(our_apps()), None) or app_or_default()


def setting_name(app: Any, name: str) -> str:
    """Return what a Celery setting is called in the Django settings that ``app`` reads."""
    if app.namespace:
        return f"{app.namespace.rstrip('_')}_{name}".upper()
    # Without a namespace, Django's upper-case settings have the names of Celery 3.
    return name.upper().replace("BEAT_", "CELERYBEAT_")


def queue_name(app: Any, name: str) -> str:
    """Return Backwave's name for a queue of Celery: its default queue is ``default``."""
    return "default" if name == app.conf.task_default_queue else name


class NoRedis:
    """A descriptor for ``client`` that explains that there is no Redis.

    Reading it raises ``AttributeError``.
    """

    def __get__(self, _instance: object, _owner: type) -> NoReturn:
        raise AttributeError(NO_REDIS)


class BrokerOptions(Struct, frozen=True, kw_only=True):
    """Backwave's options in Celery's ``broker_transport_options``.

    Unset choices are ``None``.
    """

    priorities: str | None
    pool: str | None
    outside_transaction: tuple[str, ...]
    llen: bool

    @classmethod
    def read(cls, given: dict[str, Any]) -> BrokerOptions:
        """Return the checked options. Raises ``InvalidOption``."""
        order, names = given.get("priorities"), maybe_list(given.get("outside_transaction") or ())
        if not all(isinstance(name, str) for name in names):
            raise InvalidOption("outside_transaction", names, "must be a list of task names")
        if order is not None:
            order = one_of("low_first", "high_first")(order, "priorities")
        if (pool := given.get("pool")) is not None:
            pool = one_of("prefork", "threads")(pool, "pool")
        if not isinstance(llen := given.get("llen", False), bool):
            raise InvalidOption("llen", llen, "must be True or False")
        return cls(priorities=order, pool=pool, outside_transaction=tuple(names), llen=llen)

    def is_outside(self, task_name: str) -> bool:
        """Return whether the option ``outside_transaction`` matches this task name."""
        return any(fnmatchcase(task_name, pattern) for pattern in self.outside_transaction)


def guess_priorities(app: Any) -> str:
    """Guess which broker's priority order the project expects.

    Returns ``"high_first"`` if the queues look like RabbitMQ's, and otherwise ``"low_first"``.
    """
    arguments = (queue.queue_arguments or {} for queue in app.amqp.queues.values())
    return (
        "high_first"
        if any("x-max-priority" in queue_arguments for queue_arguments in arguments)
        else "low_first"
    )
