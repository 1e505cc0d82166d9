"""Keeps the lazy imports of our modules out of ``dir()`` until they have been used.

Tools such as freezegun read every name that ``dir()`` lists. That would load most of Backwave and
its optional libraries while ``datetime`` is replaced, and their tables would keep the fake classes.
"""

import sys
from types import LazyImportType, ModuleType


class _ModuleWithLazyNames(ModuleType):
    def __dir__(self) -> list[str]:
        names = vars(self).copy()
        return [name for name, value in names.items() if type(value) is not LazyImportType]

    def __setattr__(self, name: str, value: object) -> None:
        # After importing a submodule, Python sets it as an attribute of its package. That is how a
        # module that is loaded later gets this class too.
        if type(value) is ModuleType and value.__name__ == f"{self.__name__}.{name}":
            hide_lazy_names(value)
        super().__setattr__(name, value)


def hide_lazy_names(module: ModuleType) -> None:
    """Hide the lazy imports of a module and of all that it contains, even if it is loaded later."""
    module.__class__ = _ModuleWithLazyNames
    if "__path__" not in vars(module):
        return
    prefix = f"{module.__name__}."
    for name, inner in sys.modules.copy().items():
        if name.startswith(prefix) and type(inner) is ModuleType:
            inner.__class__ = _ModuleWithLazyNames


def load_lazy_names(module: ModuleType) -> None:
    """Load everything that a module imports lazily."""
    for name in tuple(vars(module)):
        getattr(module, name)
