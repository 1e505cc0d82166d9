import gc
import json
import logging
import socket
import threading
from collections.abc import Callable
from datetime import timedelta

import pytest

import backwave_django as backwave
from backwave_django.core.bounds import (
    MAX_ERROR_CLASS_CHARS,
    MAX_MESSAGE_CHARS,
    MAX_OUTPUT_BYTES,
    MAX_TRACEBACK_CHARS,
)
from backwave_django.core.driver import events as e
from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.lifecycle.leases import Progress
from backwave_django.core.lifecycle.outcomes import UnroutableReason
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.joblog import install_job_log_capture
from backwave_django.pumps.reporting.progress import ProgressBuffer
from tests.support.pumps.attempts import AttemptHarness, build_leased_job, temporary_job_type


@pytest.fixture
def bench():
    return AttemptHarness()


@backwave.job("attempts.returns")
def returns(value: object = None) -> object:
    return value


@backwave.job("attempts.returns_deep")
def returns_deep(depth: int) -> object:
    value: list[object] = []
    for _ in range(depth):
        value = [value]
    return value


@pytest.mark.parametrize("error", [None, ValueError(), backwave.Snooze(timedelta(1))])
def test_an_attempt_never_ends_before_it_began(bench, error):
    """The database's clock may be set back meanwhile, or be known better than before."""

    def body():
        clock, mark = bench.clock, bench.clock.monotonic()
        clock.set_to_database_time(clock.now() - timedelta(hours=1), sent_at=mark, received_at=mark)
        if error:
            raise error

    with temporary_job_type(body) as job_type:
        ended = bench.run(job_type)
    assert ended.finished_at == ended.started_at


@backwave.job("attempts.raises")
def raises(what: str) -> None:
    error = ODD[what]()
    raise error


@backwave.job("attempts.signals")
def signals(what: str) -> None:
    raise {
        "snooze": backwave.Snooze(timedelta(seconds=7)),
        "retry": backwave.RetryAfter(timedelta(seconds=5), "gateway is busy"),
        "give_up": backwave.GiveUp("no such order"),
        "cancelled": backwave.Cancelled(),
    }[what]


@backwave.job("attempts.tags")
def tags(ctx: backwave.JobContext = backwave.context()) -> None:
    ctx.add_tags(tenant="acme")
    logging.getLogger("shop").warning("packing %s", "now")
    raise ValueError("after the tags")


def forever() -> None:
    forever()


@backwave.job("attempts.recursion")
def recursion() -> None:
    forever()


@backwave.job("attempts.progress")
def progress(ctx: backwave.JobContext = backwave.context()) -> None:
    ctx.progress(3, 10, "x\x00y")
    SEEN.extend(BOARD[0].take())


SEEN: list[Progress] = []
BOARD: list[ProgressBuffer] = []


class NoInit(Exception):
    def __init__(self, first, second):
        self.first, self.second = first, second


class BadStr(Exception):
    def __str__(self):
        raise RuntimeError("no text")


class BadStrAndRepr(BadStr):
    def __repr__(self):
        raise SystemExit(3)


class BadBool(Exception):
    def __bool__(self):
        raise RuntimeError("neither true nor false")


class BadAttributes(Exception):
    def __getattribute__(self, name):
        raise RuntimeError(f"no {name}")


def no_class(error):
    raise RuntimeError("no class")


BadClass = type("BadClass", (Exception,), {"__class__": property(no_class)})


class StrOfBytes(Exception):
    def __str__(self):
        return b"bytes"  # noqa: PLE0307 - the fault that the test is about


def nested(depth: int) -> BaseException:
    error: Exception = ValueError("the innermost")
    for level in range(depth):
        error = ExceptionGroup(f"level {level}", [error])
    return error


def holding(thing: object) -> Exception:
    try:
        raise NoInit(thing, thing) from OSError(thing)  # noqa: TRY301 - for its cause
    except NoInit as error:
        return error


def caused_by(cause: Exception) -> Exception:
    error = ValueError("a consequence")
    error.__cause__ = cause
    return error


ODD: dict[str, Callable[[], BaseException]] = {
    "system exit": lambda: SystemExit(3),
    "interrupt": KeyboardInterrupt,
    "generator exit": GeneratorExit,
    "memory": MemoryError,
    "lock": lambda: holding(threading.Lock()),
    "socket": lambda: holding(socket.socket.__class__),
    "no init": lambda: NoInit(1, 2),
    "bad str": BadStr,
    "bad str and repr": BadStrAndRepr,
    "str of bytes": StrOfBytes,
    "bad bool": BadBool,
    "caused by a bad bool": lambda: caused_by(BadBool()),
    "bad attributes": BadAttributes,
    "bad class": BadClass,
    "long name": type("N" * 300, (Exception,), {}),
    "odd module": type("Odd", (Exception,), {"__module__": None}),
    "nested": lambda: nested(50),
    "nested deep": lambda: nested(2_000),
    "long text with an end": lambda: ValueError("x\0" * 2_500_000 + "the end"),
    "long text": lambda: ValueError("x" * 100_000),
    "nul": lambda: ValueError("bad \x00 byte"),
    "surrogate": lambda: OSError(b"\xff".decode("utf-8", "surrogateescape")),
    "unicode": lambda: ValueError("žīš 🐟"),
    "bytes": lambda: ValueError(b"\xff"),
}


def test_return_value_is_the_output(bench):
    ended = bench.run(returns, {"a": [1, None]})
    assert isinstance(ended, e.AttemptSucceeded)
    assert json.loads(ended.output or "") == {"a": [1, None]}
    assert bench.run(returns, None).output is None
    assert bench.run(returns, "null").output == '"null"'


@pytest.mark.parametrize("what", ODD)
def test_every_odd_exception_is_a_failure_with_clean_text(bench, what, caplog):
    ended = bench.run(raises, what)
    assert isinstance(ended, e.AttemptFailed)
    failure = ended.failure
    assert failure.error_class
    assert len(failure.error_class) <= MAX_ERROR_CLASS_CHARS
    assert len(failure.message) <= MAX_MESSAGE_CHARS
    assert len(failure.traceback) <= MAX_TRACEBACK_CHARS
    text = "".join((failure.error_class, failure.message, failure.traceback))
    assert "\x00" not in text
    text.encode("utf-8")
    assert len(failure.fingerprint) == 16
    (record,) = caplog.records
    logging.Formatter().format(record).encode("utf-8")


def test_readable_text_survives(bench):
    assert bench.run(raises, "unicode").failure.message == "žīš 🐟"
    assert bench.run(raises, "nul").failure.message == "bad \\x00 byte"
    assert bench.run(raises, "surrogate").failure.message == "\\udcff"
    assert "cannot be shown" in bench.run(raises, "bad str and repr").failure.message
    assert bench.run(raises, "str of bytes").failure.message == "StrOfBytes()"


def test_endless_recursion_is_a_failure_with_a_short_traceback(bench):
    ended = bench.run(recursion)
    assert isinstance(ended, e.AttemptFailed)
    assert ended.failure.error_class == "RecursionError"
    assert len(ended.failure.traceback) < 5_000


def test_an_output_nested_too_deeply_is_refused(bench):
    ended = bench.run(returns_deep, 10_000)
    assert isinstance(ended, e.AttemptOutputRefused)
    assert "output" in ended.failure.message


def test_an_output_over_its_limit_is_refused(bench):
    ended = bench.run(returns, "x" * 100)
    assert isinstance(ended, e.AttemptSucceeded)

    @backwave.job("attempts.large")
    def large() -> str:
        return "é" * (MAX_OUTPUT_BYTES // 2)

    ended = bench.run(large)
    assert isinstance(ended, e.AttemptOutputRefused)
    assert "1,048,578 bytes" in ended.failure.message


def test_an_output_that_is_no_value_is_refused(bench):
    @backwave.job("attempts.lock")
    def lock() -> object:
        return threading.Lock()

    assert isinstance(bench.run(lock), e.AttemptOutputRefused)


def test_signals_decide_how_the_attempt_ends(bench):
    snoozed = bench.run(signals, "snooze")
    assert isinstance(snoozed, e.AttemptSnoozed)
    assert snoozed.delay == timedelta(seconds=7)
    retried = bench.run(signals, "retry")
    assert isinstance(retried, e.AttemptFailed)
    assert retried.retry_after == timedelta(seconds=5)
    assert retried.failure.message == "gateway is busy"
    assert bench.run(signals, "give_up").gave_up
    assert isinstance(bench.run(signals, "cancelled"), e.AttemptCancelled)


def test_tags_and_log_lines_ride_with_a_failure(bench):
    install_job_log_capture()
    ended = bench.run(tags)
    assert json.loads(ended.tags) == {"tenant": "acme"}
    assert ended.log.endswith("WARNING shop: packing now")


@backwave.job("attempts.chatty")
def chatty() -> None:
    for name in (__name__, "billing", "billing.muted", "pytest.client"):
        logging.getLogger(name).info("hello")
    logging.getLogger("billing").debug("detail")


def test_info_lines_of_the_project_are_kept_and_reach_no_handler(bench, caplog):
    install_job_log_capture()
    caplog.set_level(logging.ERROR, "billing.muted")
    caplog.set_level(logging.WARNING)
    caplog.handler.setLevel(logging.NOTSET)
    lines = bench.run(chatty).log.splitlines()
    assert [line.split()[2] for line in lines] == [f"{__name__}:", "billing:"]
    assert "hello" not in caplog.text
    assert not logging.getLogger("billing").isEnabledFor(logging.INFO)


def test_a_failure_is_logged_once_and_as_an_error_when_it_is_final(bench, caplog):
    bench.run(signals, "retry")
    bench.run(signals, "retry", spent=2)
    bench.run(signals, "give_up")
    assert [record.levelname for record in caplog.records] == ["WARNING", "ERROR", "ERROR"]
    assert all(record.exc_info for record in caplog.records)
    assert all(record.job_id for record in caplog.records)


def test_tracebacks_leave_our_own_frames_out(bench):
    trace = bench.run(raises, "unicode").failure.traceback
    assert "test_runner.py" in trace
    assert "backwave_django" not in trace


def test_a_fingerprint_groups_by_class_and_place(bench):
    first, again = bench.run(raises, "unicode"), bench.run(raises, "nul")
    other = bench.run(raises, "no init")
    assert first.failure.fingerprint == again.failure.fingerprint
    assert first.failure.fingerprint != other.failure.fingerprint


def test_a_job_that_this_process_cannot_run_is_released(bench):
    unknown = bench.run("attempts.gone")
    assert unknown.reason is UnroutableReason.UNKNOWN_TYPE
    assert "attempts.gone" in unknown.failure.message
    assert bench.run(returns, payload_version=2).reason is UnroutableReason.NEWER_VERSION
    assert bench.run(returns, 1, 2, 3).reason is UnroutableReason.ARGUMENTS
    assert isinstance(bench.run(returns, payload="no json"), e.AttemptUndecodable)


def test_a_job_function_that_was_asked_to_stop_before_it_began_is_released(bench):
    assignment = Assignment(build_leased_job(returns))
    assignment.signals.notify_shutdown(timedelta(0))
    assert isinstance(bench.attempts.run(assignment), e.AttemptReleased)
    assignment = Assignment(build_leased_job(returns))
    assignment.signals.cancel(CancelReason.OPERATOR)
    assert isinstance(bench.attempts.run(assignment), e.AttemptReleased)


def test_progress_is_kept_until_it_is_taken_and_forgotten_at_the_end(bench):
    BOARD[:] = [bench.progress]
    bench.run(progress)
    (note,) = SEEN
    assert (note.done, note.total, note.message) == (3, 10, "x\\x00y")
    assert bench.progress.take() == ()


def test_middleware_wraps_the_job_function_in_the_order_of_the_list():
    def naming(name):
        def wrap(handler):
            def around(ctx):
                return [name, ctx.wire_name, handler(ctx)]

            return around

        return wrap

    bench = AttemptHarness(middleware=(naming("outer"), naming("inner")))
    ended = bench.run(returns, 1)
    assert isinstance(ended, e.AttemptSucceeded)
    assert json.loads(ended.output or "") == [
        "outer",
        "attempts.returns",
        ["inner", "attempts.returns", 1],
    ]


def test_the_end_of_a_long_message_is_kept(bench):
    message = bench.run(raises, "long text with an end").failure.message
    assert len(message) <= MAX_MESSAGE_CHARS
    assert message.endswith("the end")
    head, notice, tail = message.split("\n")
    assert notice == f"... {5_000_007 - len(head) - len(tail):,} characters cut ..."


@backwave.job("attempts.logs_odd")
def logs_odd() -> str:
    logging.getLogger("shop").warning("packing %s", BadText())
    logging.getLogger("shop").warning(BadText())
    logging.makeLogRecord({"name": "shop", "msg": "made by a library"})
    return "done"


class BadText:
    def __str__(self):
        raise RuntimeError("no text")


def test_a_logged_object_without_a_text_form_costs_nothing(bench, monkeypatch):
    monkeypatch.setattr(logging, "raiseExceptions", False)
    install_job_log_capture()
    ended = bench.run(logs_odd)
    assert isinstance(ended, e.AttemptSucceeded)
    assert ended.log is not None
    assert ended.log.count("a message that has no text form") == 2
    assert len(ended.log.splitlines()) == 2, "a record that nobody logs is not kept"


def test_failure_to_close_does_not_fail_the_job(bench, monkeypatch, caplog):
    def broken():
        raise ConnectionError("the cache is gone")

    monkeypatch.setattr("backwave_django.pumps.attempts.scope.close_caches", broken)
    monkeypatch.setattr(bench.attempts._scopes, "_should_close_caches", True)
    assert isinstance(bench.run(returns, "done"), e.AttemptSucceeded)
    assert "could not close the caches of a job" in caplog.text


@backwave.job("attempts.fails_async")
async def fails_async() -> None:
    raise ValueError("after an await")


def test_async_job_functions_that_fail_leave_no_threads_behind(bench):
    gc.disable()
    try:
        before = threading.active_count()
        for _ in range(50):
            assert isinstance(bench.run(fails_async), e.AttemptFailed)
        assert threading.active_count() <= before + 2
    finally:
        gc.enable()
