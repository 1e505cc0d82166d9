"""Runs the cases on one side, in processes of their own."""

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from tests.support.paths import ROOT

#: Celery's answers, by whether the instrumentation was on.
RECORDS = {
    False: Path(__file__).with_name("celery.json"),
    True: Path(__file__).with_name("celery_instrumented.json"),
}


def run_side(url, home, patterns=("*",), *, is_instrumented=False):
    """Return the lines of each case, with ``url`` as the broker and the result backend."""
    environ = {name: value for name, value in os.environ.items() if "CELERY" not in name} | {
        "C_FORCE_ROOT": "1",
        "COMPARISON_HOME": str(home),
        "COMPARISON_INSTRUMENTED": "1" if is_instrumented else "",
        "COMPARISON_URL": url,
        "DATABASE_URL": f"sqlite:///{home / 'db.sqlite3'}",
        "DJANGO_SETTINGS_MODULE": "tests.release.celery.comparison.settings",
        "SHOP_VAR_DIR": str(home),
    }
    command = [sys.executable, "-m", "tests.release.celery.comparison.cases", *patterns]
    with (home / "output").open("w") as log:
        process = subprocess.Popen(
            command, cwd=ROOT, env=environ, stdout=log, stderr=log, start_new_session=True
        )
    try:
        assert process.wait() == 0, (home / "output").read_text()[-5000:]
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    return json.loads((home / "answers").read_text())


def read_recorded_results(*, is_instrumented=False):
    """Return Celery's lines of each case."""
    return json.loads(RECORDS[is_instrumented].read_text())["cases"]


def write_recorded_results(version, cases, *, is_instrumented=False):
    """Write Celery's answers, one case to a line."""
    lines = ",\n".join(f"{json.dumps(case)}: {json.dumps(cases[case])}" for case in sorted(cases))
    RECORDS[is_instrumented].write_text(f'{{"celery": "{version}", "cases": {{\n{lines}\n}}}}\n')
