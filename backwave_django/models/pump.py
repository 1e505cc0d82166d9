"""The registry of pumps, with their hosts, queues and job types."""

from django.db import models
from django.utils.translation import gettext_lazy as _

from backwave_django.models.base import JSONDictField, JSONNameListField


class Pump(models.Model):
    """One pump, running or stopped.

    ``seen_at`` is the time of its last heartbeat, on the database's clock.
    """

    id = models.UUIDField(primary_key=True, editable=False)
    group = models.CharField(_("group"), max_length=100)
    node = models.CharField(_("node"), max_length=200)
    hostname = models.CharField(max_length=255)
    pid = models.IntegerField(_("process"))
    #: These two identify the system in which ``pid`` is valid.
    boot_id = models.CharField(max_length=64)
    pid_namespace = models.CharField(max_length=64)
    version = models.CharField(_("version"), max_length=64)
    queues = JSONNameListField(_("queues"), default=list)
    wire_names = JSONDictField(_("job types"), default=dict)
    #: The keys and patterns that each job type with limits declares. Earlier releases write none.
    limit_keys = JSONDictField(null=True)
    settings = JSONDictField(_("settings"), null=True)
    pool_size = models.IntegerField(_("slots"))
    lease_seconds = models.FloatField()
    health = models.CharField(_("health"), max_length=16)
    problem = models.TextField(_("problem"), default="", blank=True)
    executing = models.IntegerField(_("executing"), default=0)
    #: How many job functions still run although the pump has given up on them.
    abandoned = models.IntegerField(_("abandoned"), default=0)
    succeeded = models.BigIntegerField(default=0)
    failed = models.BigIntegerField(default=0)
    memory_bytes = models.BigIntegerField(default=0)
    #: The pump's calls to the store per second, the fraction of its time that they take, and the
    #: wake-up notifications that it receives per second.
    call_rate = models.FloatField(default=0, db_default=0)
    call_share = models.FloatField(default=0, db_default=0)
    hint_rate = models.FloatField(default=0, db_default=0)
    drain_requested = models.BooleanField(default=False)
    started_at = models.DateTimeField(_("started"))
    seen_at = models.DateTimeField(_("last heartbeat"))
    stopped_at = models.DateTimeField(_("stopped"), null=True)
    #: When it recorded that it is shutting down; see ``core.lifecycle.shutdowns``.
    stopping_since = models.DateTimeField(null=True)
    #: A draining pump holds a database lock, whose loss tells other pumps that it was killed. This
    #: names the server that has the lock. The name changes whenever that server restarts.
    shutdown_lock_server = models.CharField(max_length=300, null=True)  # noqa: DJ001
    #: On MySQL, the server that has taken all heartbeats from ``server_since`` to ``seen_at``.
    server = models.TextField(null=True)  # noqa: DJ001 - unknown on other databases
    server_since = models.DateTimeField(null=True)
    #: A number that tells the releases of pumps apart; see ``store.pumps``.
    protocol = models.SmallIntegerField(null=True)
    #: We use neither of these two columns, but processes of 2.1 select them.
    enforces_strict_rates = models.BooleanField(default=False, db_default=False)
    obeys_schedule_dates = models.BooleanField(default=False, db_default=False)

    class Meta:
        default_permissions = ("view",)
        permissions = [("drain_pump", "Can drain pumps")]
        verbose_name = _("pump")
        verbose_name_plural = _("pumps")
        indexes = [
            models.Index(name="backwave_pump_seen", fields=["seen_at"]),
            models.Index(name="backwave_pump_shutdown_lock", fields=["shutdown_lock_server"]),
        ]

    def __str__(self) -> str:
        return f"{self.group} on {self.hostname}:{self.pid}"


class FormerPump(models.Model):
    """The name of a pump whose row was purged, because attempts only store the pump's ID."""

    id = models.UUIDField(primary_key=True, editable=False)
    group = models.CharField(max_length=100)
    hostname = models.CharField(max_length=255)
    pid = models.IntegerField()
    seen_at = models.DateTimeField()

    class Meta:
        default_permissions = ()
        indexes = [models.Index(name="backwave_former_pump_seen", fields=["seen_at"])]

    def __str__(self) -> str:
        return f"{self.group} on {self.hostname}:{self.pid}"
