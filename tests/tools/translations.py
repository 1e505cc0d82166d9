"""Regenerate the template for translators: ``python -m tests.tools.translations``.

This needs GNU gettext. The template may lag behind the code between releases.
"""

import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.paths import ROOT

TEMPLATE = ROOT / "backwave_django/locale/backwave.pot"
_HEADER = r"""# The messages of Backwave's admin and alerts.
msgid ""
msgstr ""
"Project-Id-Version: Backwave\n"
"Language: \n"
"MIME-Version: 1.0\n"
"Content-Type: text/plain; charset=UTF-8\n"
"Content-Transfer-Encoding: 8bit\n"
"Plural-Forms: nplurals=INTEGER; plural=EXPRESSION;\n"

"""


def extract_messages() -> str:
    """Return the template for today's code. It has no dates or line numbers, for small diffs."""
    with TemporaryDirectory() as folder:
        # Django writes temporary files beside the templates, so it gets a copy of the package.
        package = Path(folder, "backwave_django")
        unwanted = shutil.ignore_patterns("__pycache__", "locale", "migrations")
        shutil.copytree(ROOT / "backwave_django", package, ignore=unwanted)
        (package / "locale").mkdir()
        script = "from django.core.management import execute_from_command_line as run; run()"
        options = ["--all", "--keep-pot", "--add-location=file"]
        command = [sys.executable, "-I", "-c", script, "makemessages", *options]
        environment = {"PATH": str(Path(shutil.which("xgettext") or "").parent)}
        subprocess.run(command, cwd=package, env=environment, check=True)
        extracted = (package / "locale/django.pot").read_text(encoding="utf-8")
    return _HEADER + extracted.partition("\n\n")[2]


if __name__ == "__main__":
    TEMPLATE.parent.mkdir(exist_ok=True)
    TEMPLATE.write_text(extract_messages(), encoding="utf-8")
