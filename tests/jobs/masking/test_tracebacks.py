"""Messages whose secrets the formatted traceback hides from masking."""

import logging
import traceback

import pytest

import backwave_django as backwave
from backwave_django.jobs.masking.quotes import JobSecrets
from backwave_django.jobs.masking.records import mask_error_record
from backwave_django.jobs.payload.codec import encode_call
from backwave_django.models import Outcome
from backwave_django.pumps.reporting.tracebacks import failure_from_exception
from tests.support.pumps.atomic import drained

VALUE = "hunter2"
MASK = "********"
REMOTE_FRAME = f'failed:\n  File "a", line 1, in f\n    password={VALUE}'


def catch(error, *, cause=None, context=None, note=None):
    with pytest.raises(type(error)):
        raise error  # token=stays
    if cause is not None:
        error.__cause__ = cause
    error.__context__ = context
    if note is not None:
        error.add_note(note)
    return error


ERRORS = {
    "message": lambda: catch(OSError(REMOTE_FRAME)),
    "note": lambda: catch(OSError(), note=REMOTE_FRAME),
    "cause": lambda: catch(KeyError(1), cause=OSError(REMOTE_FRAME)),
    "context": lambda: catch(KeyError(1), context=OSError(REMOTE_FRAME)),
    "group": lambda: catch(ExceptionGroup(REMOTE_FRAME, [KeyError(1)])),
    "member": lambda: catch(ExceptionGroup("calls", [catch(OSError(REMOTE_FRAME))])),
    "document in a member": lambda: catch(
        ExceptionGroup("calls", [OSError(f'{{\n  "password": "{VALUE}"\n}}')])
    ),
    "syntax": lambda: catch(SyntaxError("bad", ('a", line 1, in f', 1, None, f"token={VALUE}"))),
}


def format_masked(error):
    return "".join(traceback.format_exception(error)).replace(VALUE, MASK)


@pytest.mark.parametrize("shape", ERRORS)
def test_a_failure_loses_the_secret_of_a_message_and_keeps_its_source_lines(shape):
    error = ERRORS[shape]()
    assert failure_from_exception(error).traceback == format_masked(error)


@pytest.mark.parametrize("has_exc_info", [True, False])
@pytest.mark.parametrize("shape", ERRORS)
def test_a_log_record_loses_the_secret_of_a_message(shape, has_exc_info):
    error = ERRORS[shape]()
    try:
        raise error
    except type(error):
        record = logging.makeLogRecord({"data": {"traceback": traceback.format_exc()}})
        if has_exc_info:
            record.exc_info = (type(error), error, error.__traceback__)
        mask_error_record(record, JobSecrets("any", encode_call([], {})))
        expected = format_masked(error).rstrip()
    assert vars(record)["data"] == {"traceback": expected}
    if has_exc_info:
        assert str(record.exc_info[1]) == expected


def test_an_error_needs_no_stand_in_for_its_source_lines():
    assert JobSecrets("any", encode_call([], {})).mask_error(catch(OSError("refused"))) is None


@backwave.job("tracebacks.log_in")
def log_in(password: str) -> None:
    raise OSError(f"{REMOTE_FRAME} or password={password}")


@pytest.mark.django_db(transaction=True)
def test_a_stored_traceback_keeps_no_part_of_a_password_with_spaces(caplog):
    log_in.enqueue("correct horse")
    drained()
    expected = f"    password={MASK} or password={MASK}\n"
    assert Outcome.objects.get().traceback.endswith(expected)
    assert expected in caplog.text
