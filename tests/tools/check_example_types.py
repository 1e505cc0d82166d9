"""Type-checks the API reference and the cheat sheet, as in a project without mypy's ``strict``."""

import doctest
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.release.docs.pages import FENCE, Guide
from tests.support.paths import ROOT

REFERENCE = ROOT / "docs/reference"
HARNESS = "from backwave_django.testing import Harness\nharness: Harness\n"
RELAXED = (
    "# mypy: allow-untyped-defs, allow-incomplete-defs, allow-untyped-calls, allow-any-generics\n"
)


def iter_examples():
    """Yield a module name and the code of each example, without the lines that must raise."""
    for page in sorted((REFERENCE / "api").glob("*.md")):
        for number, (_, _, text) in enumerate(FENCE.findall(page.read_text())):
            if lines := doctest.DocTestParser().get_examples(text):
                name = f"example_{page.stem.replace('-', '_')}_{number}"
                yield name, "".join(line.source for line in lines if not line.exc_msg)


def write_cheat_sheet_app(app):
    """Write the app that the cheat sheet describes, with all its examples in one module."""
    blocks = Guide("../reference/cheat-sheet.md").blocks("python")
    modules = {
        "__init__": "from typing import Any\napi: Any\n",
        "models": "from testproject.shop.models import Product as Product\n",
        "jobs": "\n".join(block for block in blocks if not block.startswith("# settings.py")),
    }
    app.mkdir()
    for name, code in modules.items():
        (app / f"{name}.py").write_text(RELAXED + code)


def main():
    prelude = FENCE.search((REFERENCE / "api.md").read_text())[3] + HARNESS
    with TemporaryDirectory() as folder:
        for name, code in iter_examples():
            Path(folder, f"{name}.py").write_text(RELAXED + prelude + code)
        write_cheat_sheet_app(Path(folder, "orders"))
        return subprocess.call([sys.executable, "-m", "mypy", "--pretty", folder], cwd=ROOT)


if __name__ == "__main__":
    sys.exit(main())
