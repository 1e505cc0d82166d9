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
