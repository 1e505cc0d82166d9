"""Labels for the values that tables store.

The values are plain strings, not enum members, because Django copies them into migrations, and a
migration must not depend on Backwave's names.
"""

from django.utils.translation import gettext_lazy as _

STATE_CHOICES = [
    ("scheduled", _("scheduled")),
    ("awaiting", _("waiting for parents")),
    ("leased", _("running")),
    ("succeeded", _("succeeded")),
    ("dead_lettered", _("dead-lettered")),
    ("quarantined", _("quarantined")),
    ("expired", _("deadline passed")),
    ("cancelled", _("cancelled")),
]
STATES = [value for value, _label in STATE_CHOICES]
#: A job in one of these may have a failure that nobody has dealt with.
FAILING_STATES = ["scheduled", "awaiting", "leased", "dead_lettered", "quarantined"]
TERMINAL_STATES = ["succeeded", "dead_lettered", "quarantined", "expired", "cancelled"]
