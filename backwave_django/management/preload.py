"""Modules that other processes load at their first use, and a pump at its start.

A pump runs for long. After a deploy in place, it would otherwise load them from another version.
"""

import backwave_django.jobs.operators
import backwave_django.jobs.runtime.ancestors
import backwave_django.jobs.runtime.chunks
import backwave_django.jobs.runtime.waits
import backwave_django.monitor.health.status
import backwave_django.monitor.queries
import backwave_django.store.enqueue.lines
import backwave_django.store.report.waits  # noqa: F401 - Importing is all that this module does.
