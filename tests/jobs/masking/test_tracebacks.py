"""Messages whose secrets the formatted traceback hides from masking."""

import json
import logging
import traceback

import pytest
from cryptography.fernet import Fernet

import backwave_django as backwave
from backwave_django.jobs.masking.quotes import JobSecrets
from backwave_django.jobs.masking.records import mask_error_record
from backwave_django.jobs.masking.text import mask_text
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
    "frame of a real file": lambda: catch(
        OSError(REMOTE_FRAME.replace('"a"', f'"{__file__}"') + "\n.")
    ),
    "function of a real file": lambda: catch(
        OSError(f'failed:\n  File "{__file__}", line 1, in f password={VALUE}\n.')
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


def sort_rows(rows):
    return sorted(
        rows,
        key=lambda row: row["price"],
    )


def test_a_message_keeps_the_source_lines_of_another_process():
    with pytest.raises(KeyError) as remote:
        sort_rows([{}])
    # A process pool passes its child's traceback on as the message of a cause.
    quoted = "".join(traceback.format_exception(remote.value))
    assert "key=lambda" in quoted
    error = catch(KeyError("price"), cause=Exception(quoted))
    assert failure_from_exception(error).traceback == "".join(traceback.format_exception(error))
    assert JobSecrets("any", encode_call([], {})).mask_error(error) is None


@pytest.mark.parametrize("before", ["failed:", 'cut off at {"password": "'])
def test_a_quoted_frame_keeps_its_own_lines(before):
    frame = f'  File "{__file__}", line 1, in sort_rows\n    key=lambda row: row["price"],\n'
    error = catch(OSError(f"{before}{VALUE}\n{frame}".rstrip()))
    assert failure_from_exception(error).traceback.endswith(f"\n{frame}")


@pytest.mark.django_db(transaction=True)
def test_a_group_keeps_no_line_of_a_declared_secret(settings):
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key()]}

    @backwave.job("tracebacks.sign", secret=["pem"])
    def sign(pem: str) -> None:
        raise ExceptionGroup("calls", [ValueError(f"bad {pem}")])

    sign.enqueue("-----BEGIN KEY-----\nMIIEvQIBADANBgkqhkiG9w0BAQEFAASC\nAb3=\n-----END KEY-----")
    drained()
    assert f"| ValueError: bad {MASK}\n    +--" in Outcome.objects.get().traceback


@pytest.mark.parametrize("convert", [str, str.encode, ValueError, repr])
def test_the_repr_of_an_indented_document_loses_its_secrets(convert):
    document = json.dumps({"password": VALUE, "h": [["token", VALUE]], "tokens": 5}, indent=2)
    text = repr(convert(document))
    assert mask_text(text) == text.replace(VALUE, MASK)


@pytest.mark.parametrize(
    "text", [f"tokens=5\notp={VALUE}", json.dumps({"password": f'a"{VALUE}', "user": "ada"})]
)
def test_an_escape_in_a_repr_does_not_end_a_secret(text):
    assert VALUE not in mask_text(repr(text))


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
