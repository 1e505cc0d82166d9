"""``manage.py runpumps``: run the pumps of one or more worker groups until a stop signal.

The command turns its options into a ``NodePlan``, checks the database, and starts one of three
*runners*. A ``Node`` runs the pumps in this process. A ``Supervisor`` keeps several child processes
alive, or replaces one that has grown too large. A ``Reloader`` restarts a child when code changes.

Child processes run this same command with hidden options. With ``child_of``, it runs a ``Node`` for
its parent. With ``forkserver_of``, it serves the jobs that need a process of their own.

This module preloads ``steps`` and the monitor's queries, which are otherwise imported at their
first use. By then, a deploy may have replaced their files, and the worker would mix two releases.
"""

import argparse
import logging
import os
import socket
import sys
import threading
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, nullcontext, suppress
from datetime import timedelta
from functools import partial
from io import StringIO
from typing import Any, Final

from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.db import connections
from msgspec.structs import replace

from backwave_django import monitor, telemetry
from backwave_django.alerting import check_alerts_before_exit, checking_alerts_in_background
from backwave_django.api_suggestions import append_flag_suggestions
from backwave_django.conf import Config, GroupSettings, get_alert_recipient, get_config
from backwave_django.conf.reference import format_settings_help
from backwave_django.core.errors import ConfigurationError
from backwave_django.core.groups import PumpStopConditions
from backwave_django.core.lazy_names import load_lazy_names
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.runtime.durable import steps
from backwave_django.logs import FALLBACK_HANDLER, STDERR_FORMATTER, SafeLogger
from backwave_django.management.terminal import discard_unwritten_output
from backwave_django.management.worker_checks import (
    check_environment_and_other_pumps,
    connect_to_jobs_database,
    outage_as_command_error,
    require_migrated_database,
    validate_max_memory,
)
from backwave_django.management.worker_options import (
    add_arguments,
    build_plan_from_options,
    parse_duration,
)
from backwave_django.pumps.attempts.setup import import_urlconf
from backwave_django.pumps.clock import SystemClock
from backwave_django.pumps.descendants import find_descendants
from backwave_django.pumps.integrations.celery import keep_frames_of_celery_tasks
from backwave_django.pumps.node.node import Node
from backwave_django.pumps.node.notifications import listening_for_hints
from backwave_django.pumps.node.server_checks import SERVER_CHECK_TAG
from backwave_django.pumps.node.shutdown import (
    EXIT_DRAINED,
    EXIT_JOBS_ABANDONED,
    log_planned_exit,
    stopping_after,
)
from backwave_django.pumps.node.terminal import restore_terminal_modes, save_terminal_modes
from backwave_django.pumps.own_process.client import create_own_process_runner
from backwave_django.pumps.own_process.reseeding import RandomGenerators
from backwave_django.pumps.plans import NodePlan, adapt_plan_to_prefork, has_prefork_pool
from backwave_django.pumps.platforms import IS_LINUX
from backwave_django.pumps.pump.dead_pumps import (
    find_dead_pump_pids,
    record_shutdown_of_processes,
    recover_jobs_of_dead_process,
    renew_leases,
)
from backwave_django.pumps.pump.main_thread import MainThread
from backwave_django.pumps.sessions.connections import set_default_network_timeouts
from backwave_django.pumps.sessions.memory_databases import copy_memory_databases_to_files
from backwave_django.pumps.supervisor.children import ParentProcess
from backwave_django.pumps.supervisor.forking import ForkTemplate
from backwave_django.pumps.supervisor.reloader import Reloader, watch_files
from backwave_django.pumps.supervisor.supervisor import Supervisor
from backwave_django.store.opening import open_pump_store
lazy from backwave_django.pumps.own_process import child, forkserver
lazy from backwave_django.pumps.own_process.forkserver import prepare_for_forks
lazy from backwave_django.pumps.supervisor import probes

logger = SafeLogger("backwave.pump")

EPILOG: Final = f"""\
exit codes:
  0    shut down: each running job has finished or was released
  1    invalid usage or configuration, or no database at startup
  3    pumps halted five times in ten minutes, the database got another ENVIRONMENT, or
       --drain left jobs because no process for them could start
  4    shut down, but some jobs were still running at SHUTDOWN_TIMEOUT, or a pump had halted
  5    a child process died during the shutdown, or five times in a minute or at startup
  130  stopped by a second SIGINT; without a terminal, it must come over 1 s after the first
  143  stopped by a second SIGTERM over 5 s after the first, except in Celery's prefork pool

The first SIGTERM or SIGINT shuts down gracefully: no new jobs start, and running jobs may
finish within SHUTDOWN_TIMEOUT. Failed jobs do not change the exit code.

settings of a group, in BACKWAVE["GROUPS"]["NAME"]:
{format_settings_help(GroupSettings, parent_section=Config)}
"""

PID_1_WARNING: Final = (
    "runpumps is process 1, so it misses a SIGTERM while Django starts, and programs that jobs "
    "leave behind become zombies: use docker run --init, or shareProcessNamespace in Kubernetes"
)


class Command(BaseCommand):
    """Run pumps in the foreground."""

    help = "Start a worker: run the pumps of one or more worker groups until you stop them."
    _has_parent_shown_warnings = False

    def create_parser(self, prog_name: str, subcommand: str, **kwargs: Any) -> CommandParser:
        """Return the argument parser.

        It keeps the help's line breaks, and its errors explain Celery and RQ flags.
        """
        kwargs.setdefault("epilog", EPILOG)
        kwargs.setdefault("formatter_class", argparse.RawDescriptionHelpFormatter)
        parser = super().create_parser(prog_name, subcommand, **kwargs)
        # Replace the method on this one parser.
        vars(parser)["error"] = lambda text: CommandParser.error(
            parser, append_flag_suggestions(text)
        )
        return parser

    def add_arguments(self, parser: CommandParser) -> None:
        """Declare the options."""
        add_arguments(parser)

    def execute(self, *args: Any, **options: Any) -> Any:
        """Run the command. A child process skips its parent's warnings, except on reload."""
        self._has_parent_shown_warnings = (
            options.get("child_of") is not None and not options["reload"]
        )
        if options.get("forkserver_of") is not None:
            # A job's process runs the system checks later and silently, and only because they
            # import modules that its job may need.
            options |= {"runs_checks": not options["skip_checks"], "skip_checks": True}
        with telemetry.suppress_tracing():
            return super().execute(*args, **options)

    def check(self, *args: Any, **kwargs: Any) -> None:
        """Run the system checks.

        This connects first, so that a database outage gives a short error.
        """
        if self._is_run_from_command_line():
            set_default_network_timeouts()
        with suppress(ConfigurationError):  # a check reports it, with its id
            config = get_config()
            connect_to_jobs_database(config)
            with outage_as_command_error(config):
                self._run_checks(tags=[SERVER_CHECK_TAG], databases=[config.database])
        self._run_checks(*args, **kwargs)

    def _run_checks(self, *args: Any, **kwargs: Any) -> None:
        """Raise the errors of system checks, and print their warnings if that is possible."""
        warnings = StringIO()
        command = BaseCommand(stderr=warnings)
        command.stdout = self.stdout
        command.style = self.style
        command.check(*args, **kwargs)
        if warnings.getvalue() and not self._has_parent_shown_warnings:
            try:
                self.stderr.write(warnings.getvalue(), style_func=str)
            except OSError:  # A full disk is no reason to run no jobs.
                discard_unwritten_output(sys.stderr)

    def handle(self, *args: Any, **options: Any) -> None:
        """Run the pumps, and exit with one of the codes in ``EPILOG``."""
        for module in (monitor, steps):
            load_lazy_names(module)  # See the module's docstring.
        if (verbosity := options["verbosity"]) != 1 and self._is_run_from_command_line():
            logging.getLogger("backwave").setLevel(logging.DEBUG if verbosity else logging.WARNING)
        if options["forkserver_of"] is not None:
            _run_forkserver_or_attempt(
                options["forkserver_of"],
                attempt=options["attempt_of"],
                runs_checks=options["runs_checks"],
            )
            return
        if self._is_run_from_command_line():
            save_terminal_modes()
        try:
            config = get_config()
            plan = self._apply_celery_prefork_pool(
                build_plan_from_options(config, options), options
            )
            require_migrated_database(config)
            with keep_frames_of_celery_tasks() if plan.is_debugging else nullcontext():
                code = self._run_plan(plan, config, options)
        except ConfigurationError as error:
            raise CommandError(str(error)) from error
        finally:
            restore_terminal_modes()
        self._exit_with_code(code)

    def _apply_celery_prefork_pool(self, plan: NodePlan, options: dict[str, Any]) -> NodePlan:
        """Adapt ``plan`` to Celery's prefork pool, if there is one.

        This also fills in the default of ``options["processes"]``.
        """
        pool = None
        celery_source = registry.source
        if celery_source is not None:
            celery_source.require_pool_choice()
            pool = celery_source.get_prefork_settings()
        if pool is not None:
            plan = adapt_plan_to_prefork(plan, pool, has_max_time=options["max_time"] is not None)
            is_development = options["reload"] or plan.is_debugging
            # The default ``PumpStopConditions()`` has no condition, such as ``--once``.
            runs_indefinitely = plan.stop == PumpStopConditions() and not is_development
            if runs_indefinitely and os.name == "posix" and self._is_run_from_command_line():
                options["processes"] = options["processes"] or pool.processes
                return replace(plan, max_memory=plan.max_memory or pool.max_memory)
            # A short or debugged run stays in this process, so the pool cannot replace it.
            plan = replace(plan, prefork=None)
        options["processes"] = options["processes"] or 1
        return plan

    def _run_plan(self, plan: NodePlan, config: Config, options: dict[str, Any]) -> int:
        """Check the plan and print it, run it until its runner stops, and return the exit code."""
        _log_to_stderr()
        plan = replace(plan, ends_process=self._is_run_from_command_line())
        if options["child_of"] is not None:
            return self._run_as_child(plan, config, options)
        for option, is_given in (
            ("--reload", options["reload"]),
            ("--processes", options["processes"] > 1),
            ("--max-memory", plan.max_memory is not None),
        ):
            if is_given and not options["dry_run"]:
                self._require_command_line(option)
        validate_max_memory(plan, reloads=options["reload"])
        check_environment_and_other_pumps(plan, config, processes=options["processes"])
        if options["dry_run"]:
            self._print_plan(plan, config, options)
            return EXIT_DRAINED
        try:
            self._print_plan(plan, config, options)
        except OSError:  # A full disk is no reason to run no jobs.
            discard_unwritten_output(sys.stdout)
        if os.getpid() == 1:
            logger.warning(PID_1_WARNING)
        runner = self._create_runner(plan, config, options)
        with copy_memory_databases_to_files(plan.stop), ExitStack() as stack:
            if options["http_bind"] is not None:
                pump_count = options["processes"] * sum(group.pumps for group in plan.groups)
                health_probes = probes.HealthProbes(
                    pids=runner.pids,
                    pumps=pump_count,
                    is_replacing_child=partial(_is_replacing_child, runner),
                    are_pools_ready=partial(_are_pools_ready, runner, plan),
                )
                stack.enter_context(probes.serving_probes(health_probes, options["http_bind"]))
            _start_supervisor_threads(runner, plan, config, stack)
            _start_max_time_timer(runner, options["max_time"], stack)
            code = runner.run()
            if plan.stop != PumpStopConditions() and not runner.is_draining:
                log_planned_exit(plan, code=code, using=config.database)
            # A short run, as from cron, may end before the periodic check for alerts.
            stops_by_itself = plan.stop != PumpStopConditions() or options["max_time"] is not None
            if stops_by_itself and get_alert_recipient() is not None:
                check_alerts_before_exit()
            return code

    def _create_runner(
        self, plan: NodePlan, config: Config, options: dict[str, Any]
    ) -> Reloader | Supervisor | Node:
        if options["reload"]:
            return Reloader(using=config.database)
        if options["processes"] > 1 or plan.max_memory or plan.prefork:
            return Supervisor(
                plan,
                processes=options["processes"],
                clock=SystemClock(),
                recover=partial(
                    recover_jobs_of_dead_process, using=config.database, has_crashed=True
                ),
                renew=partial(renew_leases, using=config.database),
                record_shutdown=partial(record_shutdown_of_processes, using=config.database),
                template=self._prepare_fork_template(plan, config, options),
            )
        return self._create_node(plan, config)

    def _prepare_fork_template(
        self, plan: NodePlan, config: Config, options: dict[str, Any]
    ) -> ForkTemplate | None:
        """Prepare this process to fork the children of Celery's prefork pool.

        Returns ``None`` without such a pool, and outside Linux, where forking is not safe.
        """
        if plan.prefork is None or registry.source is None or not IS_LINUX:
            return None
        using = config.database
        lease = plan.groups[0].lease_duration
        import_urlconf()
        registry.source.run_worker_init()
        for pid in find_dead_pump_pids(using=using):
            recover_jobs_of_dead_process(pid, using=using)
        # This imports the store's modules, which a deploy could otherwise change between forks.
        store = open_pump_store(
            using, config.store_settings, application_name="", lease_duration=lease
        )
        store.close()
        prepare_for_forks()
        generators = RandomGenerators()

        def run(descriptor: int) -> int:
            generators.reseed()
            child_plan = replace(plan, finds_dead_pumps=False)  # The supervisor looks for those.
            try:
                return self._run_as_child(child_plan, config, {**options, "child_of": descriptor})
            finally:
                telemetry.flush()

        return ForkTemplate(run)

    def _run_as_child(self, plan: NodePlan, config: Config, options: dict[str, Any]) -> int:
        """Run a ``Node`` that obeys and reports to a ``Supervisor``, or else to a ``Reloader``."""
        parent = ParentProcess(options["child_of"])
        main_thread = None
        if plan.prefork is not None:
            # A prefork pool's child runs its jobs on the main thread, and exits after the pool's
            # maximum number of jobs.
            plan = replace(plan, stop=PumpStopConditions(max_jobs=plan.prefork.max_jobs))
            main_thread = MainThread(exit_now=partial(self._exit_abandoning_job, parent))
        is_parent_supervisor = not options["reload"]
        # A supervisor checks for alerts itself, because its children may not live for a minute.
        plan = replace(plan, checks_alerts=not is_parent_supervisor)
        node = self._create_node(plan, config, manager=parent, main_thread=main_thread)
        if options["reload"]:
            watch_files(parent.report_file_changed)
            parent.report_pumps([pump.info.id for pump in node.pumps])
        parent.handle_parent_requests(
            drain=node.drain,
            drain_for_reload=node.drain_for_reload,
            end_when_idle=node.end_when_idle,
            dies_with_parent=plan.prefork is not None,
        )
        code = node.run()
        if options["reload"]:
            # A pump that was restarted after a halt has a new ID.
            parent.report_pumps([pump.info.id for pump in node.pumps])
            parent.report_descendants(find_descendants())
        # A child that is done gets no replacement, but a prefork pool always needs one.
        parent.announce_exit(code, is_done=node.is_done and plan.prefork is None)
        return code

    def _exit_abandoning_job(self, parent: ParentProcess) -> None:
        """Exit this child process now, although its main thread is still running a job."""
        parent.announce_exit(EXIT_JOBS_ABANDONED, is_done=False)
        self._exit_with_code(EXIT_JOBS_ABANDONED)

    def _create_node(self, plan: NodePlan, config: Config, **options: Any) -> Node:
        if plan.is_debugging:
            return Node(plan, config=config, **options)
        processes = create_own_process_runner(plan.groups, started_by_runpumps=plan.ends_process)
        return Node(plan, config=config, own_processes=processes, **options)

    def _is_run_from_command_line(self) -> bool:
        """Return whether this process was started for this command, and ends with it."""
        return bool(getattr(self, "_called_from_command_line", False))

    def _print_plan(self, plan: NodePlan, config: Config, options: dict[str, Any]) -> None:
        processes = options["processes"]
        settings = connections[config.database].settings_dict
        self.stdout.write(
            f"runpumps, pid {os.getpid()}, {connections[config.database].vendor} "
            f"database '{settings['NAME']}', "
            f"{processes * plan.slots} {'slot' if processes * plan.slots == 1 else 'slots'}"
        )
        for group in plan.groups:
            pumps = processes * group.pumps
            self.stdout.write(
                f"  group {group.name}: {pumps} {'pump' if pumps == 1 else 'pumps'} of "
                f"{group.pool_size} {'slot' if group.pool_size == 1 else 'slots'}, "
                f"queues {_format_queues(group.queues, group.weights)}, "
                f"{_describe_where_jobs_run(group)}"
            )
            if options["dry_run"]:
                for key, value in sorted(group.formatted_values().items()):
                    self.stdout.write(f"    {key} = {value}")
        self.stdout.flush()

    def _require_command_line(self, option: str) -> None:
        if os.name != "posix" and option != "--reload":
            raise CommandError(f"{option} needs a POSIX system: start several commands instead.")
        if not self._is_run_from_command_line():
            raise CommandError(f"{option} restarts the command line: run it from a shell.")

    def _exit_with_code(self, code: int) -> None:
        """Exit with ``code``, without waiting for threads that job functions left running."""
        has_threads = code == EXIT_JOBS_ABANDONED or _has_lingering_threads()
        if has_threads and self._is_run_from_command_line():
            logging.shutdown()
            telemetry.flush()
            for stream in (self.stdout, self.stderr, sys.stdout, sys.stderr):
                with suppress(OSError):
                    stream.flush()
            # A job's thread that never ends, or a pool with a stuck task, would keep the
            # interpreter from exiting. All output has been flushed.
            os._exit(code)
        if self._is_run_from_command_line():
            _flush_or_discard_output()
        if code:
            raise SystemExit(code)


def _is_replacing_child(runner: Reloader | Supervisor | Node) -> bool:
    return isinstance(runner, Supervisor) and runner.is_replacing_child()


def _are_pools_ready(runner: Reloader | Supervisor | Node, plan: NodePlan) -> bool:
    # A child reports on its pools of processes only once per second. A worker without such pools
    # must not have to wait for that report before it counts as ready.
    return not any(group.uses_processes for group in plan.groups) or runner.are_pools_ready()


def _start_supervisor_threads(
    runner: object, plan: NodePlan, config: Config, stack: ExitStack
) -> None:
    """Start the background work that a supervisor does on behalf of its children.

    It checks for alerts, and listens for hints for a prefork pool, until ``stack`` closes.
    """
    if not isinstance(runner, Supervisor):
        return
    if get_alert_recipient() is not None:
        stack.enter_context(checking_alerts_in_background())
    if config.hints and plan.prefork is not None:
        stack.enter_context(listening_for_hints(config, runner.wake))


def _start_max_time_timer(
    runner: Reloader | Supervisor | Node, max_time: timedelta | None, stack: ExitStack
) -> None:
    if max_time is None:
        return
    if isinstance(runner, Reloader):
        raise CommandError("--max-time does not work with --reload: leave one out.")
    # call_command() passes a keyword argument on without parsing it.
    stack.enter_context(stopping_after(parse_duration(max_time), runner.drain))


def _run_forkserver_or_attempt(
    descriptor: int, *, attempt: Sequence[int] | None, runs_checks: bool
) -> None:
    """Run as the server that forks ``own_process`` attempts, or as one such ``attempt``."""
    _log_to_stderr()
    if os.environ.get("CELERY_SKIP_CHECKS"):  # The processes of a Celery worker obey this too.
        runs_checks = False
    if attempt is None:
        forkserver.serve(descriptor, runs_checks=runs_checks)
    else:
        child.load_project(runs_checks=runs_checks)
        child.run_and_exit(socket.socket(fileno=attempt[0]), trace=attempt[1])


def _log_to_stderr() -> None:
    """Send Backwave's log to standard error, unless the project has a handler for it."""
    log = logging.getLogger("backwave")
    if log.hasHandlers():
        return
    handler = logging.StreamHandler()
    handler.name = FALLBACK_HANDLER
    handler.setFormatter(STDERR_FORMATTER)
    log.addHandler(handler)
    if log.level == logging.NOTSET:
        log.setLevel(logging.INFO)


def _flush_or_discard_output() -> None:
    """Leave no output that cannot be written, because Python would then exit with 120."""
    for stream in filter(None, (sys.stdout, sys.stderr)):
        try:
            stream.flush()
        except OSError, ValueError:  # A job may have closed it.
            discard_unwritten_output(stream)


def _has_lingering_threads() -> bool:
    """Return whether threads are alive that the interpreter would wait for."""
    main = threading.main_thread()
    return any(not thread.daemon and thread is not main for thread in threading.enumerate())


def _describe_where_jobs_run(group: GroupSettings) -> str:
    if has_prefork_pool():
        return "one job per process"
    return "in processes" if group.uses_processes else "on threads"


def _format_queues(queues: Iterable[str], weights: Any) -> str:
    if weights is None:
        return ", ".join(queues)
    return ", ".join(f"{queue} x {weights[queue]}" for queue in queues)
