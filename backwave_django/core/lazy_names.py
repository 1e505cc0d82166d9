"""Keeps the lazy imports of our modules out of ``dir()`` until they have been used.

Tools such as freezegun read every name that ``dir()`` lists. That would load most of Backwave and
its optional libraries while ``datetime`` is replaced, and their tables would keep the fake classes.

Each module gets a ``__dir__`` function for that. A subclass of ``ModuleType`` would not do, because
cloudpickle, and so joblib, could not send a function that mentions such a module.
"""

import sys
from functools import partial
from types import LazyImportType, ModuleType


def hide_lazy_names(package: ModuleType) -> None:
    """Hide the lazy imports of a package and of its modules, including those that are loaded later.

    The later ones follow the package in ``sys.modules``. So a tool that goes through all modules
    lists the package's names first, and that hides theirs.
    """

    def list_names() -> list[str]:
        _hide_in_modules_of(package)
        return _list_loaded_names(package)

    vars(package)["__dir__"] = list_names
    _hide_in_modules_of(package)


def _hide_in_modules_of(package: ModuleType) -> None:
    prefix = f"{package.__name__}."
    for name, module in sys.modules.copy().items():
        if name.startswith(prefix) and isinstance(module, ModuleType):
            vars(module).setdefault("__dir__", partial(_list_loaded_names, module))


def _list_loaded_names(module: ModuleType) -> list[str]:
    names = vars(module).copy()
    return [name for name, value in names.items() if type(value) is not LazyImportType]


def load_lazy_names(module: ModuleType) -> None:
    """Load everything that a module imports lazily."""
    for name in tuple(vars(module)):
        getattr(module, name)
