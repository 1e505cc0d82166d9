"""The options of ``runpumps``, and the plan that they describe."""

import argparse
import re
from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from django.core.management.base import CommandError, CommandParser
from msgspec.structs import replace

from backwave_django.conf import Config
from backwave_django.core.durations import MIN_POSITIVE_DURATION, as_duration
from backwave_django.core.errors import InvalidOption
from backwave_django.core.groups import PumpStopConditions
from backwave_django.core.settings.validators import integer_validator
from backwave_django.core.strings import match_ignoring_case, strip_invisible
from backwave_django.pumps.node.terminal import has_terminal
from backwave_django.pumps.own_process.launcher import ATTEMPT_OPTION, FORKSERVER_OPTION
from backwave_django.pumps.plans import NodePlan, adapt_plan_to_debugger, plan_node
from backwave_django.pumps.supervisor.children import CHILD_OPTION


def add_arguments(parser: CommandParser) -> None:
    """Declare the options."""
    parser.add_argument(
        "--group",
        action="append",
        metavar="NAME",
        help='a worker group of BACKWAVE["GROUPS"]; you can repeat this option '
        "(default: the group named default, or the only one)",
    )
    parser.add_argument(
        "--processes",
        type=_parse_positive_int,
        metavar="N",
        help="number of processes; each runs all pumps of these groups "
        "(default: 1, or the size of Celery's prefork pool)",
    )
    parser.add_argument(
        "--queues",
        metavar="A,B",
        help="serve only these queues of the chosen groups (default: all of them)",
    )
    exit_modes = parser.add_mutually_exclusive_group()
    exit_modes.add_argument(
        "--once", action="store_true", help="claim jobs once per pump, finish them, then exit"
    )
    exit_modes.add_argument(
        "--drain",
        action="store_true",
        help="run until idle: exit when no job is running, and none can start now",
    )
    parser.add_argument(
        "--max-jobs",
        type=_parse_positive_int,
        metavar="N",
        help=(
            "exit after N attempts per pump; when one pump reaches N, idle pumps exit too "
            "(default: no limit)"
        ),
    )
    parser.add_argument(
        "--max-time",
        type=parse_duration,
        metavar="DURATION",
        help=(
            "shut down gracefully after this time, such as 50m or 90 (seconds); running jobs "
            "then have SHUTDOWN_TIMEOUT to finish (default: no limit)"
        ),
    )
    parser.add_argument(
        "--max-memory",
        type=_parse_memory_size,
        metavar="SIZE",
        help=(
            "replace a process whose memory exceeds this size, such as 500MB, once its "
            "running jobs have finished; needs Linux (default: no limit)"
        ),
    )
    _add_process_arguments(parser)


def _add_process_arguments(parser: CommandParser) -> None:
    parser.add_argument(
        "--reload",
        action="store_true",
        help=(
            "restart when code changes, for development; running jobs are interrupted after "
            "2 s, unless they are at_most_once"
        ),
    )
    parser.add_argument(
        "--pdb",
        action="store_true",
        help=(
            "open the debugger where a job raises an exception; jobs run one at a time, in "
            "the worker's own process and without timeouts"
        ),
    )
    parser.add_argument(
        "--http-bind",
        type=_parse_bind_address,
        metavar="HOST:PORT",
        help=(
            "serve /livez, /readyz and /metrics at this address, for all processes of this command"
        ),
    )
    parser.add_argument(
        "--dry-run",
        action="store_true",
        help="check everything, print what would run, then exit",
    )
    # The command passes these hidden options to the processes that it starts itself: a child
    # that runs pumps, the server that forks a process for an attempt, and such an attempt.
    # Their values are the file descriptors through which the processes communicate.
    parser.add_argument(CHILD_OPTION, type=int, dest="child_of", help=argparse.SUPPRESS)
    parser.add_argument(FORKSERVER_OPTION, type=int, help=argparse.SUPPRESS)
    parser.add_argument(ATTEMPT_OPTION, type=int, nargs=2, help=argparse.SUPPRESS)


def build_plan_from_options(config: Config, options: dict[str, Any]) -> NodePlan:
    """Return the groups, queues and stop conditions that the options choose."""
    queues = options["queues"]
    plan = plan_node(
        config,
        groups=[
            match_ignoring_case(name, config.groups) or name
            for name in options["group"] or _get_default_group_names(config)
        ],
        queues=None if queues is None else [*filter(None, map(strip_invisible, queues.split(",")))],
        stop=PumpStopConditions(
            when_idle=options["drain"], once=options["once"], max_jobs=options["max_jobs"]
        ),
    )
    if options["pdb"]:
        plan = adapt_plan_to_debugger(plan)
        _validate_pdb(options)
    return replace(plan, max_memory=options["max_memory"])


def _validate_pdb(options: dict[str, Any]) -> None:
    if (options["processes"] or 1) > 1 or options["max_memory"] is not None:
        raise CommandError("--pdb needs a single process: leave out --processes and --max-memory.")
    if not has_terminal():
        raise CommandError(
            "--pdb needs a terminal, but standard input is not one: run it from a shell, and "
            "pass -it to docker run or docker exec."
        )


def _get_default_group_names(config: Config) -> Sequence[str]:
    if "default" in config.groups or len(config.groups) != 1:
        return ["default"]
    return list(config.groups)


def _parse_bind_address(text: str) -> tuple[str, int]:
    host, _colon, port = strip_invisible(text).rpartition(":")
    if not host or not port.isdecimal() or int(port) >= 2**16:
        raise argparse.ArgumentTypeError(f"{text!r} is not valid: use HOST:PORT, 127.0.0.1:9100")
    return host.strip("[]"), int(port)


def _parse_memory_size(text: str) -> int:
    # This accepts a number and a unit in any case, such as "500M", "500MB" or "1.5 GiB".
    size_match = re.fullmatch(r"(?ai)(\d{1,9}(?:\.\d{1,9})?)\s*([kmg])i?b?", strip_invisible(text))
    if size_match is None:
        raise argparse.ArgumentTypeError(f"{text!r} is not a size: use a unit, as in 500MB or 2GB")
    # The unit's position in the string is its power of 1024: 1 for k, 2 for m and 3 for g.
    return int(float(size_match[1]) * 1024 ** " kmg".index(size_match[2].lower()))


def parse_duration(value: object) -> timedelta:
    """Return the duration that an option states. Raises ``ArgumentTypeError``."""
    try:
        return as_duration(value, option="duration", minimum=MIN_POSITIVE_DURATION)
    except InvalidOption as error:
        raise argparse.ArgumentTypeError(
            f"{value!r} is not valid: use a duration above zero, such as 90 (seconds), 50m or 4h"
        ) from error


def _parse_positive_int(text: str) -> int:
    try:
        return integer_validator()(text, "count")
    except InvalidOption as error:
        raise argparse.ArgumentTypeError(
            f"{text!r} is not valid: use an integer, 1 or more"
        ) from error
