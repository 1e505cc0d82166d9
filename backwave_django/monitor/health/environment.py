"""The checks for a database that belongs to another environment, or to none yet.

The database stores the name of its environment, from the ``ENVIRONMENT`` setting. Pumps with
another name refuse to work on it, so that a copy of the database does not repeat its jobs.
"""

from collections.abc import Iterator
from contextlib import suppress

from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.jobs.records import Alert
from backwave_django.monitor import remedies
from backwave_django.monitor.health.alert_rules import new_alert
from backwave_django.store import default_store
from backwave_django.store.environment import UnfinishedRestore, build_mismatch_error
from backwave_django.store.pumps import list_running_pumps


def environment_mismatch_alerts() -> Iterator[Alert]:
    """Yield an alert if pumps with this process's ``ENVIRONMENT`` would refuse the database."""
    store = default_store()
    name = get_config().environment
    try:
        owner = store.read_stored_environment(name)
    except UnfinishedRestore:
        text = _("A restore of this database has not finished, so pumps start no jobs.")
        remedy = _("Wait for it. If it has failed, restore the dump again.")
        yield new_alert("environment", text, remedy)
        return
    if owner is None or owner == name:
        return
    remedy = _(
        "If this is the real database, correct the setting, or, after a rollback, run "
        "backwave_adopt --not-a-copy. Only if this is a copy, adopt and pause it: %(command)s"
    ) % {"command": remedies.format_manage_command("backwave_adopt")}
    # During a rollout, the workers may get the setting before this process does. Jobs still run.
    is_mild = name is None and bool(list_running_pumps(store, now=store.clock()))
    yield new_alert("environment", build_mismatch_error(owner, name).problem, remedy, mild=is_mild)


def unfinished_rollout_alerts() -> Iterator[Alert]:
    """Yield an alert if pumps without ``ENVIRONMENT`` keep the database from getting its name."""
    store = default_store()
    name = get_config().environment
    with suppress(UnfinishedRestore):
        if name and not store.read_stored_environment(name) and store.count_unnamed_pumps():
            text = _("The database has no name yet, because pumps without ENVIRONMENT are running.")
            remedy = _("Restart them with the current settings, so that copies are protected.")
            yield new_alert("environment", text, remedy, mild=True)
