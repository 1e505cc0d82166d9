"""Lists the names in the package that nothing reads, and exits with 1 if there are any.

This runs vulture on the package alone, so code that only tests use counts as dead. A name is also
in use if it is public, if a template or migration has it, or if a base class of Django or Celery
defines it.
"""

import re
import sys
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

from vulture import Vulture

from tests.support.paths import ROOT

PACKAGE = ROOT / "backwave_django"
#: The modules whose classes we extend, and which call our overrides.
FRAMEWORK_MODULES = (
    *("django.contrib.admin.options", "django.contrib.admin.views.main", "django.forms.forms"),
    *("django.core.management.base", "django.db.models.options", "django.utils.autoreload"),
    *("celery.backends.base", "kombu.transport.base", "kombu.transport.virtual.base"),
    *("django.db.backends.base.base", "http.server", "socketserver"),
)
#: What Python, Django or Celery looks up by its name.
HOOKS = [
    *("__*__", "_missing_", "do_HEAD"),
    *("Meta", "clean_*", "db_for_read", "domain_url", "form_url", "key_name", "required*"),
    *("forward_related_accessor_class", "supports_*"),
    *("Backend", "pool_cls", "task_consumer", "worker_fixup"),
]
#: What only SQL or a stored value refers to, and a module that is imported for its effect.
INDIRECTLY_USED = ["COALESCE", "operator_actions", "parked_until", "concurrent"]
REGISTERING_DECORATORS = ["@*register*", "@receiver", "@admin.display"]


def _iter_names_used_elsewhere() -> Iterator[str]:
    surface = ROOT / "tests/release/formats/surface.txt"
    migrations = PACKAGE.glob("migrations/*.py")
    for path in (surface, *migrations, *PACKAGE.rglob("*.html"), *PACKAGE.rglob("*.txt")):
        yield from re.findall(r"\w+", path.read_text())
    for module in FRAMEWORK_MODULES:
        package, *parts = module.split(".")
        origin = Path(find_spec(package).origin)
        source = origin.parent.joinpath(*parts).with_suffix(".py") if parts else origin
        yield from re.findall(r"(?m)(?:^    (?:def )?|self\.)(\w+)", source.read_text())


def main() -> int:
    vulture = Vulture(
        ignore_names=[*HOOKS, *INDIRECTLY_USED], ignore_decorators=REGISTERING_DECORATORS
    )
    vulture.scavenge([PACKAGE], exclude=["*/migrations/*"])
    vulture.used_names.update(_iter_names_used_elsewhere())
    return int(bool(vulture.report()))


if __name__ == "__main__":
    sys.exit(main())
