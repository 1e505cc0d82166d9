"""``demo``: from nothing to a shop whose orders were worked off, on any database."""

import os
import shlex
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from django.conf import settings
from django.core.management.base import BaseCommand, CommandError, CommandParser

from testproject.devmysql import MySQLUnavailable, add_options, chosen_mysql
from testproject.devpostgres import PostgresUnavailable, PrivatePostgres
from testproject.shop.children import MANAGE, ask_to_stop, interrupt_on_signals, start_command

USER, PASSWORD = "admin", "demo"  # for a server that listens on the loopback address only
CHILD_SECONDS = 60
START_SECONDS = 5
TOUR = """
The gateway is back, and a pump is running. Try these in the admin:

1. Some charges were dead-lettered in the outage. Find the cause, and press "Requeue jobs".
   {address}failuregroup/
2. The carrier was down too, so shipping is on hold. Find its outage, and press "Lift hold".
   {address}limit/
3. A large order waits for approval. Open its job, press "Send event", and choose "approved".
   {address}job/?type=shop.approve_and_ship
4. A schedule exports the orders each minute. Pause it, or run it now.
   {address}schedule/
5. One customer has asked for 1,000 reports, and gets 2 at a time. Raise their limit.
   {address}limit/
6. An order's workflow has stopped at its charge. See its steps continue after the requeue.
   {address}workflow/
7. A job hangs until its timeout. After 10 s, its page shows the line at which it is waiting.
   {address}job/?type=shop.track_parcel
8. Order lines go to the search service in batches. It has rejected one. See its call's other jobs.
   {address}job/?type=shop.index_lines&state=dead_lettered
9. Each customer gets a weekly summary in their own time zone. Press "Run schedule now".
   {address}schedule/shop.weekly_summary/change/
10. Each declined order gets a reminder. Move an order's "pay by" back a day, and it gets another.
   {address}schedule/shop.remind_of_payment/change/

To stop or erase the jobs of a customer, open that customer in the shop's part of the admin.
"""


class Command(BaseCommand):
    """Each step is one of the shop's own commands, run on the demo's database."""

    help = (
        "Set up a demo database, import the shop's orders, run pumps until idle and tell what "
        "happened. It uses SQLite, unless an option or a DATABASE_URL with mysql:// names a server."
    )
    requires_system_checks = []

    def add_arguments(self, parser: CommandParser) -> None:
        """Where, how much, and what is left afterwards."""
        add_options(parser)
        parser.add_argument(
            "--orders", type=int, metavar="N", help="import the first N orders (default: all)"
        )
        parser.add_argument(
            "--processes", type=int, default=1, metavar="N", help="pump processes (default: 1)"
        )
        parser.add_argument(
            "--keep",
            action="store_true",
            help="go on with the SQLite file of the last demo instead of starting afresh",
        )
        parser.add_argument(
            "--serve",
            action="store_true",
            help="serve the admin with an outage, a workflow, an approval, a schedule and a limit",
        )
        parser.add_argument(
            "--port", type=int, default=8000, help="the admin's port (default: 8000)"
        )

    def handle(self, *_args: Any, **options: Any) -> None:
        """Go through the demo; a step that fails ends it with that step's exit code."""
        interrupt_on_signals()
        try:
            server = PrivatePostgres() if options["postgres"] else chosen_mysql(options)
            with _database(server, keep=options["keep"]) as environ:
                self._go_through(environ, options)
        except (PostgresUnavailable, MySQLUnavailable) as error:
            raise CommandError(str(error)) from error
        except KeyboardInterrupt:
            raise CommandError("interrupted", returncode=130) from None

    def _go_through(self, environ: dict[str, str], options: dict[str, Any]) -> None:
        if options["serve"]:
            environ["SHOP_SCHEDULES"] = "1"
        self._say(f"Setting up the shop in {environ['SHOP_VAR_DIR']}")
        _manage(environ, "migrate", "--verbosity", "0")
        _manage(environ, "shop_user", USER, PASSWORD)
        if options["serve"]:
            self._serve(environ, options)
            return
        self._work(environ, options)
        if not environ["DATABASE_URL"].startswith("sqlite:"):
            self._say("The database ends with the demo. To log in to the admin, append")
            self._say("  --serve")
        elif os.name == "nt":  # its shells have different ways to set a variable
            self._say("To log in to the admin, append --keep --serve")
        else:
            self._say("To log in to the admin, append --serve, or run")
            self._say(f"  {_serve_line(environ, options['port'])}")
            self._say(f"and go to {_address(options['port'])} as {USER}, password {PASSWORD}")

    def _work(self, environ: dict[str, str], options: dict[str, Any]) -> None:
        self._say("Importing orders and running their jobs. Some charges fail and are retried.")
        orders = [] if options["orders"] is None else ["--orders", str(options["orders"])]
        _manage(environ, "work_off", "--processes", str(options["processes"]), *orders)
        self._say("")

    def _serve(self, environ: dict[str, str], options: dict[str, Any]) -> None:
        address = _address(options["port"])
        where = f"The admin is at {address}: log in as {USER}, password {PASSWORD}."
        with _admin(environ, options["port"]):
            self._say(where)
            self._work(environ, options)
            with Path(environ["SHOP_VAR_DIR"], "pumps.log").open("ab") as log, ExitStack() as stack:
                start_pumps = partial(_running, environ, "runpumps", stdout=log, stderr=log)
                pumps = stack.enter_context(start_pumps())
                self._say("The payment gateway now goes down for about 15 s, while orders arrive.")
                _manage(environ, "set_scenes")
                self._say(f"{TOUR.format(address=address)}\n{where}\nCtrl-C ends the demo.")
                with suppress(KeyboardInterrupt):
                    while True:
                        ending = _wait_for_end_of_pump(pumps)
                        pumps = stack.enter_context(start_pumps())
                        self._say(f"{ending} Starting a new one.")
            self._say("Stopped.")

    def _say(self, line: str) -> None:
        self.stdout.write(line)
        self.stdout.flush()  # the children write to the same place


@contextmanager
def _database(server: Any, *, keep: bool) -> Iterator[dict[str, str]]:
    """The environment of the demo's commands, while its database is there."""
    if keep and server is not None:
        raise CommandError("--keep goes with SQLite: a database on a server ends with the demo")
    place = settings.VAR_DIR / "demo"
    if not keep:
        shutil.rmtree(place, ignore_errors=True)
    place.mkdir(parents=True, exist_ok=True)
    if server is None:
        yield _environ(f"sqlite:///{(place / 'db.sqlite3').as_posix()}", place)
        return
    with server:
        yield _environ(server.create_database("shop"), place)


@contextmanager
def _admin(environ: dict[str, str], port: int) -> Iterator[None]:
    """Serve the admin while the block runs."""
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except (OSError, OverflowError) as error:
        raise CommandError(f"Port {port} cannot be used ({error}). Pass another --port.") from error
    command = [sys.executable, str(MANAGE), "runserver", "--noreload", f"127.0.0.1:{port}"]
    with (
        Path(environ["SHOP_VAR_DIR"], "admin.log").open("wb") as log,
        subprocess.Popen(command, env={**environ, "DEBUG": "1"}, stdout=log, stderr=log) as server,  # noqa: S603 - this project's own command
    ):
        try:
            yield
        finally:
            server.terminate()


def _environ(url: str, place: Path) -> dict[str, str]:
    return {**os.environ, "DATABASE_URL": url, "SHOP_VAR_DIR": str(place), "DEBUG": "0"}


def _manage(environ: dict[str, str], *arguments: str) -> None:
    """Run one of the shop's commands to its end."""
    with _running(environ, *arguments) as child:
        _wait_for(child, arguments[0])


@contextmanager
def _running(
    environ: dict[str, str], *arguments: str, **options: Any
) -> Iterator[subprocess.Popen[bytes]]:
    """Start one of the shop's commands, and stop it at the end of the block."""
    # The child has a session of its own, because pumps end immediately at a second signal.
    child = start_command(*arguments, env=environ, start_new_session=True, **options)
    try:
        yield child
    finally:
        if child.poll() is None:
            ask_to_stop(child)
            child.wait(timeout=CHILD_SECONDS)


def _wait_for_end_of_pump(pump: subprocess.Popen[bytes]) -> str:
    """Wait as a supervisor would, and say how the pump has ended."""
    started_at = time.perf_counter()
    try:
        _wait_for(pump, "runpumps")
    except CommandError:
        was_killed = pump.returncode < 0
        if not was_killed and time.perf_counter() - started_at < START_SECONDS:
            raise  # It can't start, and neither could the next one.
        return "The pump has died."
    return "The pump has shut down."


def _wait_for(child: subprocess.Popen[bytes], name: str) -> None:
    """Wait for a command's end. If it has failed, raise ``CommandError`` with its exit code."""
    # In steps, because Ctrl-C does not interrupt a wait on Windows.
    while (code := child.poll()) is None:
        with suppress(subprocess.TimeoutExpired):
            child.wait(timeout=0.5)
    if code:
        raise CommandError(f"{name} ended with exit code {code}", returncode=abs(code))


def _serve_line(environ: dict[str, str], port: int) -> str:
    python = os.path.relpath(sys.executable)
    names = ("DATABASE_URL", "SHOP_VAR_DIR")
    variables = " ".join(f"{name}={shlex.quote(environ[name])}" for name in names)
    return f"{variables} {python} {os.path.relpath(MANAGE)} runserver {port}"


def _address(port: int) -> str:
    return f"http://127.0.0.1:{port}/admin/backwave/"
