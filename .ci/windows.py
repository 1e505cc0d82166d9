r"""Runs the README's two lines, the tutorial and the tests of ``--reload``, in a clean copy.

On Windows, run ``py .ci\windows.py``. On Linux, set ``WINDOWS_PYTHON`` to a script that starts a
Windows Python under Wine, and run ``.ci/run windows``. Further arguments go to pytest.

Wine 8 lacks two functions that Python 3.13 uses. So delete ``DLLs/_wmi.pyd`` of that Python, and
turn off the use of ``CopyFile2`` in its ``Lib/shutil.py``. With ``mountmgr.sys=`` in
``WINEDLLOVERRIDES``, Wine finds files much faster.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from contextlib import chdir
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TUTORIAL_AND_RELOAD = (
    "tests/release/docs/test_tutorial.py::test_every_command_and_file_of_the_tutorial_works[checkout]",
    "tests/release/processes/features/test_other_systems.py",
)
#: Wine 8 cannot load these libraries.
UNLOADABLE_IMPORT = re.compile(r"(?m)^(from|import) (cryptography|pydantic)")


def main(arguments: list[str]) -> int:
    """Run all three parts, and return 1 if any has failed."""
    lines = (ROOT / ".gitignore").read_text(encoding="utf-8").split()
    ignore = shutil.ignore_patterns(".git", *(Path(line).name for line in lines))
    # Under Wine, this also leaves drive Z, on which Linux's /proc shows through.
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as copy, chdir(copy):
        shutil.copytree(ROOT, copy, ignore=ignore, dirs_exist_ok=True)
        demo, tests = _read_readme_lines()
        exclusions = _list_wine_exclusions() if "WINECONFIGDIR" in os.environ else []
        codes = [
            _run(demo, "--orders=150"),
            _run(tests, *exclusions, *arguments),
            _run(r".venv\Scripts\python -m tests --long -n0 -s", *TUTORIAL_AND_RELOAD, *arguments),
        ]
    return int(any(codes))


def _read_readme_lines() -> list[str]:
    """Return the README's lines, changed as it says for Windows."""
    readme = Path("README.md").read_text(encoding="utf-8")
    return [
        f'"{sys.executable}"' + line.replace(".venv/bin/", ".venv\\Scripts\\").replace("'", '"')
        for line in re.findall(r"(?m)^python3( -m venv .*)", readme)
    ]


def _list_wine_exclusions() -> list[str]:
    """Return the options with which pytest leaves out what Wine cannot run."""
    paths = [
        path.parent if path.name == "conftest.py" else path
        for path in Path("tests").rglob("*.py")
        if UNLOADABLE_IMPORT.search(path.read_text(encoding="utf-8"))
    ]
    return [f"--ignore={path.as_posix()}" for path in paths]


def _run(line: str, *arguments: str) -> int:
    command = f"{line} {subprocess.list2cmdline(arguments)}"
    sys.stdout.write(f"> {command}\n")
    sys.stdout.flush()
    return subprocess.call(command, shell=True)  # noqa: S602 - the reader types it into cmd.exe


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
