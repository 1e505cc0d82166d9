"""A broken handler or filter neither stops a worker nor loses its lines."""

import logging

import pytest

from backwave_django.logs import SafeLogger


class RefusedMail(logging.Handler):
    def emit(self, _record):
        raise ConnectionRefusedError("the mail server is down")


def needs_request(record):
    return record.request


@pytest.mark.parametrize("broken", [{"handlers": [RefusedMail()]}, {"filters": [needs_request]}])
def test_lines_that_the_projects_logging_loses_go_to_standard_error(broken, monkeypatch, capsys):
    for name, value in broken.items():
        monkeypatch.setattr(logging.getLogger("backwave.broken"), name, value)
    logger = SafeLogger("backwave.broken")
    for number in range(2):
        try:
            {}[f"order {number}"]
        except KeyError:
            logger.exception("job %s failed", f"{number}\n")
    logger.error("job %s hangs", 2, stack="in charge")
    lines = capsys.readouterr().err.splitlines()
    expected = ["job 0\\n failed", "job 1\\n failed", "KeyError: 'order 1'", "job 2 hangs"]
    for text in [*expected, "in charge"]:
        assert any(line.endswith(text) for line in lines), text


def test_lines_pass_through_the_projects_logger_class(monkeypatch, caplog):
    class RedactingLogger(logging.Logger):
        def _log(self, level, msg, args, *, stacklevel, **kwargs):
            text = (msg % args).replace("4111", "****")
            super()._log(level, text, (), stacklevel=stacklevel + 1, **kwargs)

    monkeypatch.setattr(logging.getLogger("backwave.subclassed"), "__class__", RedactingLogger)
    SafeLogger("backwave.subclassed").error("card %s failed", 4111)
    (record,) = caplog.records
    assert (record.getMessage(), record.filename) == ("card **** failed", "test_logs.py")


def test_line_on_standard_error_stays_redacted(monkeypatch, capsys):
    def redact(record):
        record.args = ("****",)
        return True

    monkeypatch.setattr(logging.getLogger("backwave.broken"), "filters", [redact])
    monkeypatch.setattr(logging.getLogger("backwave.broken"), "handlers", [RefusedMail()])
    SafeLogger("backwave.broken").error("card %s failed", 4111)
    assert capsys.readouterr().err.endswith("card **** failed\n")
