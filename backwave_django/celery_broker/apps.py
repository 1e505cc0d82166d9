"""The project's Celery apps that use Backwave, and their options for it."""

from fnmatch import fnmatchcase
from typing import Any, Final, NoReturn

from celery import _state
from celery.app import app_or_default
from kombu.utils.functional import maybe_list
from msgspec import Struct

from backwave_django.conf.celery import is_celery_turned_on
from backwave_django.core.errors import ConfigurationError, InvalidOption
from backwave_django.core.settings.validators import choice_validator
from backwave_django.jobs.declare.registry import registry

SCHEME: Final = "backwave"
TRANSPORT_OPTION_NAMES: Final = ("priorities", "outside_transaction", "pool", "llen")
NO_REDIS_MESSAGE: Final = (
    "backwave:// has no Redis client: this code needs Redis itself. If it only counts waiting "
    'tasks with channel.client.llen, set "llen": True in the broker transport options'
)


def is_backwave_url(url: object) -> bool:
    """Return whether a broker or backend URL names Backwave."""
    return isinstance(url, str) and url.partition(":")[0] == SCHEME


def require_setting(name: str) -> None:
    """Raise ``ConfigurationError`` that asks for ``name``, unless a setting names our URL."""
    # The source is set once Django has started. A test may override the setting after that.
    if registry.source is None and not is_celery_turned_on():
        raise ConfigurationError(
            "A Celery app uses backwave://, but Django's settings do not name it.",
            f'Add {name} = "backwave://" to them.',
        )


def require_setting_for_apps() -> None:
    """Call ``require_setting`` for each Celery app that uses ``backwave://``."""
    for app in _list_apps():
        if is_backwave_url(app.conf.broker_write_url):
            require_setting("CELERY_BROKER_URL")
        if is_backwave_url(app.conf.result_backend):
            require_setting("CELERY_RESULT_BACKEND")


def _list_apps() -> list[Any]:
    return list(_state._get_active_apps())  # noqa: SLF001 - no public list


def backwave_celery_apps() -> list[Any]:
    """Return the Celery apps whose broker is Backwave, the current app first."""
    current = app_or_default()
    apps = sorted(_list_apps(), key=lambda app: app is not current)
    return [app for app in apps if is_backwave_url(app.conf.broker_write_url)]


def primary_celery_app() -> Any:
    """Return the first Celery app whose broker is Backwave, or else Celery's current app."""
    return next(iter(backwave_celery_apps()), None) or app_or_default()


def django_setting_name(app: Any, name: str) -> str:
    """Return what a Celery setting is called in the Django settings that ``app`` reads."""
    if app.namespace:
        return f"{app.namespace.rstrip('_')}_{name}".upper()
    # Without a namespace, Django's upper-case settings have the names of Celery 3.
    return name.upper().replace("BEAT_", "CELERYBEAT_")


def backwave_queue_name(app: Any, name: str) -> str:
    """Return Backwave's name for a queue of Celery: its default queue is ``default``."""
    return "default" if name == app.conf.task_default_queue else name


class MissingRedisClient:
    """A descriptor for ``client`` that explains that there is no Redis.

    Reading it raises ``AttributeError``.
    """

    def __get__(self, _instance: object, _owner: type) -> NoReturn:
        raise AttributeError(NO_REDIS_MESSAGE)


class BrokerOptions(Struct, frozen=True, kw_only=True):
    """Backwave's options in Celery's ``broker_transport_options``.

    Unset choices are ``None``.
    """

    priorities: str | None
    pool: str | None
    outside_transaction: tuple[str, ...]
    llen: bool

    @classmethod
    def from_transport_options(cls, transport_options: dict[str, Any]) -> BrokerOptions:
        """Return the checked options. Raises ``InvalidOption``."""
        order = transport_options.get("priorities")
        names = maybe_list(transport_options.get("outside_transaction") or ())
        if not all(isinstance(name, str) for name in names):
            raise InvalidOption("outside_transaction", names, "must be a list of task names")
        if order is not None:
            order = choice_validator("low_first", "high_first")(order, "priorities")
        if (pool := transport_options.get("pool")) is not None:
            pool = choice_validator("prefork", "threads")(pool, "pool")
        if not isinstance(llen := transport_options.get("llen", False), bool):
            raise InvalidOption("llen", llen, "must be True or False")
        return cls(priorities=order, pool=pool, outside_transaction=tuple(names), llen=llen)

    def publishes_outside_transaction(self, task_name: str) -> bool:
        """Return whether the option ``outside_transaction`` matches this task name."""
        return any(fnmatchcase(task_name, pattern) for pattern in self.outside_transaction)


def guess_priority_order(app: Any) -> str:
    """Guess which broker's priority order the project expects.

    Returns ``"high_first"`` if the queues look like RabbitMQ's, and otherwise ``"low_first"``.
    """
    arguments = (queue.queue_arguments or {} for queue in app.amqp.queues.values())
    if any("x-max-priority" in queue_arguments for queue_arguments in arguments):
        return "high_first"
    return "low_first"
