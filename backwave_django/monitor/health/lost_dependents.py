"""The alert about jobs that were cancelled as a side effect of closing an owner.

``store.endings.lost_dependents`` leaves a ``Notice`` row for each lost dependent, whose ``cause``
is a prefix followed by the job's ID.
"""

from collections import Counter
from collections.abc import Iterator
from datetime import datetime
from urllib.parse import urlencode

from django.db.models import QuerySet
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django.conf import get_config
from backwave_django.core.bounds import MAX_BATCH
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.lifecycle.owners import ALERT_OF_LOST_DEPENDENT_FOR, LOST_DEPENDENT_PREFIX
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs.records import Alert
from backwave_django.models import Job, Notice
from backwave_django.monitor.health.alert_rules import MAX_SHOWN_PER_CODE, new_alert


def select_recent_notices(clock: datetime) -> QuerySet[Notice]:
    """Return the notices of the lost dependents that still raise an alert."""
    return Notice.objects.using(get_config().database).filter(
        cause__startswith=LOST_DEPENDENT_PREFIX, seen_at__gt=clock - ALERT_OF_LOST_DEPENDENT_FOR
    )


def lost_dependent_alerts(clock: datetime) -> Iterator[Alert]:
    """Yield an alert for each job type among the latest such jobs that are still cancelled."""
    using = get_config().database
    notices = select_recent_notices(clock)
    causes = notices.order_by("-seen_at").values_list("cause", flat=True)[:MAX_BATCH]
    ids = [cause.removeprefix(LOST_DEPENDENT_PREFIX) for cause in causes]
    jobs = Job.objects.using(using).filter(pk__in=ids).values_list("wire_name", "state")
    counts = Counter(wire_name for wire_name, state in jobs if state == JobState.CANCELLED)
    for wire_name, number in counts.most_common(MAX_SHOWN_PER_CODE):
        text = ngettext(
            "%(count)d job of %(type)s was cancelled, because it needed the success of a job whose "
            "owner is closed.",
            "%(count)d jobs of %(type)s were cancelled, because they needed the success of jobs "
            "whose owners are closed.",
            number,
        )
        text %= {"count": number, "type": readable_job_name(wire_name)}
        remedy = _(
            'If such a job should run anyway, enqueue it again with after_mode="on_any". This '
            "alert ends after a day, or when you delete the cancelled jobs."
        )
        query = urlencode({"state": JobState.CANCELLED.value, "type": wire_name})
        yield new_alert("lost_dependent", text, remedy, ("jobs", query))
