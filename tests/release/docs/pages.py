"""Runs the examples of a guide as they stand on its page.

A test names an example by a text that only this example contains::

    GUIDE = Guide("write/schedules.md")

    def test_nightly(project):
        jobs = project.run(GUIDE.block("def nightly"))
        assert "reports.nightly" in manage(GUIDE.command("migrate"))

``test_examples.py`` looks for these calls of ``block`` and ``command``, so pass them a literal.
"""

import doctest
import io
import re
import shlex
import sys
from contextlib import redirect_stdout
from dataclasses import dataclass
from importlib.util import spec_from_file_location
from types import ModuleType

from django.apps import AppConfig, apps
from django.core.management import call_command

from tests.support.paths import ROOT

GUIDES = ROOT / "docs/how-to"
FENCE = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)
#: The first line of a block may name its file: ``# orders/jobs.py`` or ``# orders/jobs.py: add``.
FILE = re.compile(r"# ([\w/]+)\.py(: add.*)?\n")
#: The first line of each block that changes ``BACKWAVE``.
ADD_TO_SETTINGS = "# settings.py: add below BACKWAVE = {}\n"
MANAGE = "python manage.py "
#: What differs from run to run in an output: IDs, clock times and durations.
VARYING = re.compile(r"\b[0-9a-f]{8}-[\w…-]+|\d\d:\d\d(:\d\d)?|\b\d+(\.\d+)? m?s\b( \(.*?\))?")


@dataclass(frozen=True)
class Command:
    """A ``manage.py`` line, and the output that a ``console`` block shows below it."""

    line: str
    shown: str


class Guide:
    """A page, named by its path relative to docs/how-to/."""

    def __init__(self, name):
        self.name = name
        self.text = (GUIDES / name).read_text(encoding="utf-8")

    def blocks(self, *languages):
        """Return the text of each fenced block in one of these languages."""
        return [
            re.sub(f"(?m)^{indent}", "", text)
            for indent, language, text in FENCE.findall(self.text)
            if language in languages
        ]

    def commands(self):
        """Return each line of a shell block that runs the project's ``manage.py``."""
        commands = []
        for block in self.blocks("sh"):
            commands += [Command(line, "") for line in block.replace("\\\n", "").splitlines()]
        for block in self.blocks("console"):
            for part in re.split(r"(?m)^\$ ", block.replace("\\\n", ""))[1:]:
                line, _, shown = part.partition("\n")
                commands.append(Command(line, shown))
        return [command for command in commands if MANAGE in command.line]

    def block(self, text, language="python"):
        """Return the only block in this language that contains ``text``."""
        return self._only_match(text, [block for block in self.blocks(language) if text in block])

    def command(self, text):
        """Return the only ``manage.py`` line that contains ``text``. Repeats count as one."""
        return self._only_match(text, list({each for each in self.commands() if text in each.line}))

    def _only_match(self, text, matches):
        assert len(matches) == 1, f"{self.name}: {len(matches)} examples contain {text!r}"
        return matches[0]


def manage(command, *more, replace=None, exits=0):
    """Run a command in this process, and return its output.

    ``more`` are further arguments. ``replace`` maps placeholders, such as ``JOB_ID``, to values.
    ``exits`` is the exit code that the command must have.
    """
    line = command.line.partition(MANAGE)[2]
    for placeholder, value in (replace or {}).items():
        assert placeholder in line, f"{line!r} has no {placeholder!r}"
        line = line.replace(placeholder, str(value))
    output = io.StringIO()
    code: object = 0
    try:
        with redirect_stdout(output):
            call_command(*shlex.split(line, comments=True), *more, stdout=output, stderr=output)
    except SystemExit as end:
        code = end.code
    assert code == exits, output.getvalue()
    return output.getvalue()


def assert_shows(shown, output):
    """Assert that ``output`` has each line that the page shows, in the same order.

    A line that ends with "…" only needs to match up to there.
    """
    assert shown.strip()
    rest = VARYING.sub("*", output)
    lines = [line.removesuffix("…") for line in VARYING.sub("*", shown).splitlines()]
    for line in filter(None, lines):
        _, found, rest = rest.partition(line)
        assert found, f"{line!r} is not in:\n{output}"


class Project:
    """The reader's project. Its modules and apps exist until the test ends."""

    def __init__(self, monkeypatch, folder):
        self._patch = monkeypatch
        self._folder = folder
        self._modules = {}

    def module(self, name, /, **names):
        """Return a module, with ``names`` added. This supplies what an example imports.

        A missing module is created. Its top package becomes an installed app.
        """
        if name not in self._modules:
            assert name not in sys.modules, f"an example must not replace the module {name}"
            module = self._modules[name] = ModuleType(name)
            module.__path__ = [str(self._folder / name)]
            self._patch.setitem(sys.modules, name, module)
            parent, _, child = name.rpartition(".")
            if parent:
                self.module(parent, **{child: module})
            else:
                self._install(module)
        vars(self._modules[name]).update(names)
        return self._modules[name]

    def run(self, block, /, **names):
        """Run a block in the module that its first line names, and return that module.

        A block that names no file runs in a new module, as in a shell. ``names`` are added first.
        """
        file = FILE.match(block)
        name = file[1].replace("/", ".") if file else f"shell.block_{len(self._modules)}"
        # These names may be taken by the test run itself.
        name = f"config.{name}" if name in {"settings", "conftest"} else name
        module = self.module(name, **names)
        if block.startswith(ADD_TO_SETTINGS):
            vars(module).setdefault("BACKWAVE", {})
        # A real file, because Backwave reads the source of some functions.
        path = self._folder / f"{len(list(self._folder.iterdir()))}_{name}.py"
        path.write_text(block, encoding="utf-8")
        module.__file__ = str(path)
        # Python 3.15 warns if a traceback has a module without these.
        module.__spec__ = spec_from_file_location(name, path)
        module.__loader__ = module.__spec__.loader
        exec(compile(block, path, "exec"), vars(module))  # noqa: S102 - our own documentation
        return module

    def type_in(self, block, /, **names):
        """Type a ``pycon`` block into the shell, and compare the answers. Return its names."""
        session = doctest.DocTestParser().get_doctest(block, names, "shell", None, 0)
        report = io.StringIO()
        runner = doctest.DocTestRunner(verbose=False)
        failed, attempted = runner.run(session, out=report.write, clear_globs=False)
        assert attempted
        assert not failed, report.getvalue()
        return session.globs

    def _install(self, package):
        config = AppConfig(package.__name__, package)
        config.apps, config.models = apps, {}
        self._patch.setattr(apps, "app_configs", {config.label: config, **apps.app_configs})
