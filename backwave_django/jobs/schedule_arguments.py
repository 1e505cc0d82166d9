"""Validates the arguments that describe a schedule, and converts them to the values to store."""

from datetime import UTC, datetime
from typing import Any, Final

from backwave_django.core.bounds import MAX_SCHEDULE_CHARS
from backwave_django.core.cron import normalize_cron_expression, normalize_timezone_name
from backwave_django.core.durations import Duration, as_duration
from backwave_django.core.errors import InvalidOption
from backwave_django.core.schedules.rules import ScheduleDate, ScheduleRule, add_dates
from backwave_django.core.schedules.schedule import CatchUp, ScheduleSpec
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.signatures import Signature
from backwave_django.jobs.validators import check_key, get_timezone_name
lazy from backwave_django.jobs.project_errors import reporting_project_errors

#: An arbitrary start for the timetables that are only built to validate a rule.
VALIDATION_ANCHOR: Final = datetime(2024, 1, 1, tzinfo=UTC)
_RULE_HINT: Final = 'pass a cron expression, "0 2 * * *", or every=timedelta(...)'


def build_operator_schedule_spec(
    *,
    wire_name: str,
    arguments: object,
    queue: str | None = None,
    priority: int | None = None,
    **options: Any,
) -> ScheduleSpec:
    """Return the schedule that an operator creates in the admin.

    See ``build_schedule_spec`` for ``options``.

    ``arguments`` is a list, or a dictionary of arguments by name. If ``queue`` or ``priority`` is
    ``None``, that of the job type applies. Raises ``UnknownJobType`` if the job type does not exist
    or is not ``schedulable``, ``WrongArguments`` and ``InvalidOption``.
    """
    job_type = registry.get_schedulable(wire_name)
    args, kwargs = _split_json_arguments(arguments)
    call: Signature = Signature(job_type.options(queue=queue, priority=priority), args, kwargs)
    with reporting_project_errors(wire_name):
        call.check_schedulable()
        return build_schedule_spec(call, **options)


def build_schedule_spec(
    call: Signature,
    *,
    name: str,
    cron: str | None = None,
    every: Duration | None = None,
    timezone: str = "UTC",
    start_at: ScheduleDate | None = None,
    end_at: ScheduleDate | None = None,
    catch_up: str | None = None,
    no_overlap: bool = False,
) -> ScheduleSpec:
    """Return a schedule that runs ``call``.

    Raises ``WrongArguments`` and ``InvalidOption``.
    """
    rule = add_dates(parse_schedule_rule(cron, every, timezone), start_at=start_at, end_at=end_at)
    return call.schedule_spec(
        validate_schedule_name(name),
        rule=rule,
        catch_up=validate_catch_up(catch_up),
        no_overlap=no_overlap,
    )


def _split_json_arguments(arguments: object) -> tuple[tuple[Any, ...], dict[str, Any]]:
    if isinstance(arguments, list):
        return tuple(arguments), {}
    if isinstance(arguments, dict):
        return (), arguments
    raise InvalidOption(
        "arguments", arguments, 'must be a JSON list or object, such as {"days": 30}'
    )


def parse_schedule_rule(cron: object, every: object, timezone: object) -> ScheduleRule:
    """Return the rule for either a cron expression or an interval. Raises ``InvalidOption``."""
    if cron is None and every is None:
        raise InvalidOption("every", None, _RULE_HINT)
    if cron is not None and every is not None:
        raise InvalidOption("cron", cron, f"{_RULE_HINT}, not both")
    if cron is not None and not isinstance(cron, str):
        raise InvalidOption("cron", cron, _RULE_HINT)
    zone = get_timezone_name(timezone)
    seconds = None
    if every is not None:
        interval = as_duration(every, option="every")
        seconds = interval.total_seconds()
    rule = ScheduleRule(
        cron=None if cron is None else normalize_cron_expression(cron),
        every_seconds=seconds,
        timezone=normalize_timezone_name(zone or "UTC"),
    )
    rule.timetable(anchor=VALIDATION_ANCHOR)  # This raises if the rule is invalid.
    return rule


def validate_schedule_name(name: object) -> str | None:
    """Return the name of a schedule, or ``None`` if it is unset. Raises ``InvalidOption``."""
    return None if name is None else check_key("name", name, max_chars=MAX_SCHEDULE_CHARS)


def validate_catch_up(catch_up: object) -> CatchUp:
    """Return the policy for missed runs. ``None`` gives the default. Raises ``InvalidOption``."""
    if catch_up not in (*CatchUp, None):
        raise InvalidOption("catch_up", catch_up, "must be 'skip' or 'coalesce'")
    return CatchUp.COALESCE if catch_up is None else CatchUp(str(catch_up))
