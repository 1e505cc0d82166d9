"""Opens PostgreSQL sessions, and finds out for each how attempts can reuse it.

A session is *direct* if there is no pooler in between. A reset, as by ``DISCARD ALL``, must never
happen to a session that a pooler shares with other clients.

*Our settings* are the keepalives and checks in ``server_settings``, by which the server notices a
dead worker. A reset has to keep or restore them.
"""

from functools import partial
from typing import Any, Final
from weakref import WeakKeyDictionary

import psycopg
from django.db.backends.base.base import BaseDatabaseWrapper
from msgspec.structs import asdict, replace
from psycopg.errors import ConnectionTimeout
from psycopg.rows import tuple_row

from backwave_django.pumps.sessions.churn import Obstacle
from backwave_django.pumps.sessions.poolers import Pooler
from backwave_django.pumps.sessions.postgresql import (
    NO_REUSE_MESSAGE,
    PostgresSession,
    ReusePolicy,
    build_reset,
)
from backwave_django.pumps.sessions.reuse import choose_reuse
from backwave_django.pumps.sessions.server_settings import ServerSettings
from backwave_django.pumps.sessions.session import (
    PING_TIMEOUT_SECONDS,
    Connect,
    Parameters,
    ServerSession,
    identify_parameters,
    used_outside_attempts,
)
from backwave_django.store.backends.postgresql.endpoints import Endpoint, describe_endpoint
from backwave_django.store.sql.connecting import warn_once_of_library_api_change

#: Builds the statement that restores a session's present settings, and sets Django's time zone.
_BUILD_RESTORE: Final = b"""
    SELECT 'SELECT ' || string_agg(format('set_config(%%L, %%L, false)', name,
        CASE name WHEN 'TimeZone' THEN coalesce(%s, setting) ELSE setting END), ', ')
    FROM pg_settings WHERE source = 'session' OR name = 'TimeZone'
"""


class _PolicyChooser:
    """Examines new connections to one alias, and asks ``choose_reuse`` what to do with them."""

    def __init__(self, alias: str, *, is_persistent: bool, may_reset: bool) -> None:
        self.settings = ServerSettings(alias)
        self.pooler = Pooler(alias)
        self._is_persistent = is_persistent
        self._may_reset = may_reset

    def choose(self, raw: Any, wrapper: BaseDatabaseWrapper) -> ReusePolicy:
        """Apply our settings if that is safe, and return how to reuse the connection.

        Raises ``psycopg.Error`` if it breaks.
        """
        with self.pooler.waiting_for_session():
            is_direct = self.settings.apply(raw)
        if raw.closed:
            raise psycopg.OperationalError(raw.pgconn.error_message.decode(errors="replace"))
        if is_direct is None:  # Applying the settings has failed.
            return ReusePolicy(obstacle=Obstacle.UNCLEAN)
        choose = partial(
            choose_reuse,
            is_persistent=self._is_persistent,
            may_reset=self._may_reset,
            prepares=raw.prepare_threshold is not None,
        )
        endpoint = describe_endpoint(wrapper.alias, is_pooler=not is_direct)
        reuse = choose(endpoint)
        if_shared = choose(replace(endpoint, shares_sessions=True))
        # Testing whether the pooler shares its sessions costs round trips, so we do that only if it
        # makes a difference.
        if reuse != if_shared and self.pooler.shares_session_state(raw):
            reuse = if_shared
        return ReusePolicy(
            **asdict(reuse),
            reset=self._build_reset(raw, wrapper, endpoint) if reuse.resets else None,
            pooler=self.pooler if endpoint.is_pooler else None,
            is_direct=is_direct,
        )

    def _build_reset(self, raw: Any, wrapper: BaseDatabaseWrapper, endpoint: Endpoint) -> bytes:
        """Return the SQL that resets a session, and then restores the settings that it needs."""
        if not endpoint.is_pooler:
            return build_reset(raw, restore=self.settings.build_statement(raw))
        # A pooler applies its client's startup parameters with SET, which a reset would undo.
        with psycopg.Cursor(raw, row_factory=tuple_row) as cursor:
            ((restore,),) = cursor.execute(_BUILD_RESTORE, [wrapper.timezone_name], prepare=False)
        return build_reset(raw, restore=restore.encode())


class PostgresSessionOpener:
    """Opens the raw connections to one alias.

    Direct connections get our settings as startup options, which survive a reset and so make it
    cheaper. A pooler may refuse such options, so the first connection opens without them.
    """

    def __init__(self, alias: str, *, is_persistent: bool, may_reset: bool) -> None:
        self._chooser = _PolicyChooser(alias, is_persistent=is_persistent, may_reset=may_reset)
        #: Connection parameters that are known to reach the server directly, and the startup
        #: options to use with them. As one tuple, they always match when a thread reads them.
        self._startup_options: tuple[Parameters, str] | None = None

    def open_for_one_use(
        self, wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
    ) -> ServerSession:
        """Open a raw connection that will not be reused. Raises whatever ``connect`` raises."""
        raw = connect(parameters)
        is_direct = bool(self._chooser.settings.apply(raw))
        policy = ReusePolicy(obstacle=Obstacle.NEW_SESSION, is_direct=is_direct)
        return PostgresSession(raw, wrapper, parameters, policy)

    def open(
        self, wrapper: BaseDatabaseWrapper, connect: Connect, parameters: Parameters
    ) -> ServerSession:
        """Open a raw connection. Raises ``psycopg.Error``, and whatever ``connect`` raises."""
        with self._chooser.pooler.noting_refusals():
            raw_with_options = self._connect_with_options(connect, parameters)
            raw = raw_with_options or connect(parameters)
            try:
                policy = self._chooser.choose(raw, wrapper)
            except BaseException:
                raw.close()
                raise
        if policy.pooler is not None or policy.reset is None:
            # Startup options are only for direct connections that are reset.
            self._startup_options = None
        elif raw_with_options:
            # Our settings survive a reset, so it need not restore them.
            policy = replace(policy, reset=build_reset(raw))
        else:
            # This connection has shown that there is no pooler. Later ones get the options, and
            # this one is not reused, because it lacks them.
            ours = {**self._chooser.settings.values, "TimeZone": wrapper.timezone_name}
            options = [f"-c {name}={value}" for name, value in ours.items()]
            options.append(raw.info.options)  # the project's options come last, and win
            self._startup_options = identify_parameters(parameters), " ".join(options)
            policy = ReusePolicy(obstacle=Obstacle.PARAMETERS, is_direct=True)
        return PostgresSession(raw, wrapper, parameters, policy)

    def _connect_with_options(self, connect: Connect, parameters: Parameters) -> Any:
        """Return a connection with our startup options, or ``None`` if a pooler may be there."""
        known_parameters, options = self._startup_options or (None, None)
        if known_parameters != identify_parameters(parameters):
            return None
        try:
            return connect({**parameters, "options": options})
        except ConnectionTimeout:
            raise
        except psycopg.OperationalError:
            self._startup_options = None
            return None


class DjangoPoolSessionSource:
    """Lends connections from Django's own pool, which neither resets nor examines them."""

    def __init__(self, alias: str, *, is_persistent: bool) -> None:
        self._chooser = _PolicyChooser(alias, is_persistent=is_persistent, may_reset=True)
        self._policies: WeakKeyDictionary[Any, ReusePolicy] = WeakKeyDictionary()
        self._idle_since: WeakKeyDictionary[Any, float | None] = WeakKeyDictionary()

    def lend(self, wrapper: Any, connect: Connect, parameters: Parameters) -> ServerSession:
        """Return a working connection from Django's own pool. Raises what ``connect`` raises."""
        while True:
            raw = connect(parameters)
            session = None
            try:
                session = self._examine(raw, wrapper, parameters)
            finally:
                if session is None:
                    raw.close()
                    wrapper.pool.putconn(raw)
            if session is not None:
                return session

    def _examine(
        self, raw: Any, wrapper: BaseDatabaseWrapper, parameters: Parameters
    ) -> ServerSession | None:
        """Return the session of a connection, or ``None`` if that has become unusable.

        Code outside attempts shares Django's pool, so a connection that it has used is reset first.
        Any other gets a health check, unless no attempt has used it yet (``idle_since`` is unset).
        """
        if raw not in self._policies:
            self._policies[raw] = self._chooser.choose(raw, wrapper)
        session = PostgresSession(raw, wrapper, parameters, self._policies[raw])
        session.idle_since = self._idle_since.get(raw)
        if raw in used_outside_attempts and self._policies[raw].resets:
            used_outside_attempts.discard(raw)
            try:
                session.reset(timeout_seconds=PING_TIMEOUT_SECONDS)
                _repeat_djangos_setup(wrapper, raw)
            except psycopg.Error:
                return None
            return None if raw.closed else session
        return session if session.idle_since is None or session.is_healthy() else None

    def take_back(self, wrapper: BaseDatabaseWrapper, session: ServerSession) -> None:
        """Return a connection to Django's pool, after repeating Django's one-time setup."""
        _repeat_djangos_setup(wrapper, session.raw)
        self._idle_since[session.raw] = session.idle_since
        wrapper.connection = session.raw
        wrapper.close()


def _repeat_djangos_setup(wrapper: BaseDatabaseWrapper, raw: Any) -> None:
    """Set a connection up again, because Django's pool does so only once, and a reset undoes it.

    If Django no longer has the private method for that, the connection is closed instead.
    """
    raw.autocommit = True
    if configure := getattr(wrapper, "_configure_connection", None):
        configure(raw)
    else:
        warn_once_of_library_api_change("Django's _configure_connection", NO_REUSE_MESSAGE)
        raw.close()
