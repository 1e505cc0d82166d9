"""Runs steps of ``noxfile.py``, keeps their logs, and ends with their times and failed tests.

If one of the quick steps, which are tagged "first", fails, the others do not run.
The results are saved after each step, so that ``.ci/run failed`` can resume the run.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from xml.etree import ElementTree

import machine

LOGS = Path(__file__).resolve().parent.parent / "build" / "logs"
RESULTS = LOGS / "steps.json"
NOX = (sys.executable, "-m", "nox")
#: The results after which a step need not run again.
DONE = ("success", "skipped")


@dataclass
class Step:
    """A session of nox, and how its last run ended."""

    name: str
    python: str | None
    tags: list[str]
    result: str = "not run"
    seconds: float = 0.0


def folder_of(step: str) -> Path:
    """Return the folder for a step's log and reports."""
    return LOGS / re.sub(r"[^a-z0-9.]+", "-", step).strip("-")


def main(arguments: list[str]) -> int:
    """Run the chosen steps, and return the exit code. Options after ``--`` go to pytest."""
    end = arguments.index("--") if "--" in arguments else len(arguments)
    steps, began = _choose(arguments[:end]), time.perf_counter()
    try:
        for step in steps:
            if step.result not in DONE:
                is_rerun, step.result = step.result == "failed", "unfinished"
                _save(steps)
                _run(step, arguments[end + 1 :], is_rerun=is_rerun)
            if step.result not in DONE and "first" in step.tags:
                break
    finally:
        _save(steps)
        _print_table(steps, elapsed=time.perf_counter() - began)
        for step in steps:
            if step.result == "failed":
                _print_failures(step)
    return 0 if all(step.result in DONE for step in steps) else 1


def _choose(names: list[str]) -> list[Step]:
    if names == ["failed"]:
        if not RESULTS.exists():
            sys.exit("There is no earlier run to resume.")
        return [Step(**step) for step in json.loads(RESULTS.read_text())]
    kind = "--tags" if names in (["release"], ["long"], ["matrix"]) else "--sessions"
    command = [*NOX, "--list", "--json", *([kind, *names] if names else [])]
    listed = subprocess.run(command, stdout=subprocess.PIPE, check=False)
    if listed.returncode:
        sys.exit(listed.returncode)
    return [Step(s["session"], s["python"], s["tags"]) for s in json.loads(listed.stdout)]


def _run(step: Step, options: Sequence[str], *, is_rerun: bool) -> None:
    began, folder, path = time.perf_counter(), folder_of(step.name), machine.PATH
    if not is_rerun:
        shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True, exist_ok=True)
    python = step.python and machine.find_python(step.python)
    wrapper = machine.without_fsync() if {"ci", "release"} & set(step.tags) else []
    # nox looks for its Python on the PATH, and otherwise downloads it.
    if python:
        path = os.pathsep.join([str(Path(python).parent), path])
    report = folder / "nox.json"
    report.unlink(missing_ok=True)
    command = [*wrapper, *NOX, "--report", str(report), "--session", step.name, "--", *options]
    with subprocess.Popen(["tee", "-a", folder / "log.txt"], stdin=subprocess.PIPE) as tee:  # noqa: S607
        subprocess.run(
            [*command, "--last-failed"] if is_rerun else command,
            env=os.environ | {"PATH": path},
            stdout=tee.stdin,
            stderr=tee.stdin,
            check=False,
        )
    if report.exists():
        step.result = json.loads(report.read_text())["sessions"][0]["result"]
    step.seconds = time.perf_counter() - began


def _save(steps: list[Step]) -> None:
    LOGS.mkdir(parents=True, exist_ok=True)
    RESULTS.write_text(json.dumps([asdict(step) for step in steps], indent=1))


def _print_table(steps: list[Step], *, elapsed: float) -> None:
    rows = [(step.name, step.result, step.seconds) for step in steps]
    rows.append(("elapsed", "", elapsed))
    width = max(len(name) for name, _, _ in rows)
    sys.stdout.write("\n")
    for name, result, seconds in rows:
        sys.stdout.write(f"{name:{width}}  {result:10} {seconds:5.0f} s\n")


def _print_failures(step: Step) -> None:
    """Repeat which tests have failed and why, because the later steps' output buries that."""
    for report in sorted(folder_of(step.name).glob("*.xml")):
        for case in ElementTree.parse(report).iter("testcase"):  # noqa: S314 - pytest wrote it
            for failure in (*case.findall("failure"), *case.findall("error")):
                message = failure.get("message", "").partition("\n")[0]
                sys.stdout.write(f"\n{step.name}: {case.get('classname')}.{case.get('name')}\n")
                sys.stdout.write(f"    {message}\n")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
