"""The declaration of a setting: one field of a section, with everything known about it.

A section is a frozen dataclass that extends ``Section``. Each of its fields made by ``setting``
declares its valid values, its default and its meaning. The settings of the project are read,
checked, documented and shown by these declarations alone.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import field, fields
from datetime import timedelta
from functools import cache
from types import MappingProxyType
from typing import Any, Final, Generic, Self, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core.durations import in_words
from backwave_django.core.settings.validators import Reader, names, refusal

T = TypeVar("T")
S = TypeVar("S", bound="Section")

_DECLARED: Final = "setting"


class Derived(Struct, frozen=True):
    """A default that depends on other settings: the function ``value``, and its description."""

    value: Callable[[Any], object]
    words: str


class Setting(Struct, frozen=True, kw_only=True):
    """The declaration of one setting. ``check`` is the ID of its system check.

    ``rule`` compares the setting with others. It gets the group of settings, and returns a
    description of the valid values, or an empty text if the value is valid.
    """

    attribute: str = ""
    read: Reader[Any]
    default: object
    meaning: str
    check: str
    rule: Callable[[Any], str]

    @property
    def key(self) -> str:
        """The setting's name in ``settings.BACKWAVE``, in capitals."""
        return self.attribute.upper()

    def default_in(self, section: Section) -> object:
        """Return the default, which may follow from other settings of ``section``."""
        return self.default.value(section) if isinstance(self.default, Derived) else self.default

    @property
    def is_derived(self) -> bool:
        """Whether the default is computed from other settings. ``None`` selects that default."""
        return isinstance(self.default, Derived)


def setting(
    read: Reader[T],
    default: object,
    *,
    meaning: str,
    check: str = "",
    rule: Callable[[Any], str] = lambda _section: "",
) -> T:
    """Return a dataclass field that declares a setting of its section.

    Its key in the settings is the name of the field, in capitals. ``default`` is a value that
    ``read`` takes, or a ``Derived``. With a ``Derived``, the value ``None`` selects the default.
    """
    declared = Setting(read=read, default=default, meaning=meaning, check=check, rule=rule)
    metadata = {_DECLARED: declared}
    value = None if isinstance(default, Derived) else default
    if isinstance(value, Mapping):
        return field(default_factory=lambda: value, metadata=metadata)  # type: ignore[return-value]  # as dataclasses want it
    return field(default=value, metadata=metadata)  # type: ignore[return-value]  # A field stands for its value.


class Section:
    """A group of settings. Raises ``InvalidOption`` when made with values that cannot work."""

    def __post_init__(self) -> None:
        """Validate and convert each value, so that code may pass the same forms as settings."""
        declared = settings_of(type(self))
        for each in declared:
            value = getattr(self, each.attribute)
            if value is None and each.is_derived:
                value = each.default_in(self)
            object.__setattr__(self, each.attribute, each.read(value, each.attribute))
        for each in declared:
            valid = each.rule(self)
            if valid:
                raise refusal(each.attribute, getattr(self, each.attribute), valid)

    def values(self, section: type[Section] | None = None) -> dict[str, Any]:
        """Return the values by attribute name. With ``section``, return only its settings."""
        return {
            each.attribute: getattr(self, each.attribute)
            for each in settings_of(section or type(self))
        }

    def by_key(self, *, changed: bool = False) -> dict[str, str]:
        """Return the formatted values by key. With ``changed``, omit those at their default."""
        return {
            each.key: format_value(value)
            for each in settings_of(type(self))
            if (value := getattr(self, each.attribute)) != each.default_in(self) or not changed
        }

    @classmethod
    def standing_for(cls, value: object) -> Self | None:
        """Return ``value``, which is not a dict, as this group of settings, or ``None``."""
        return value if isinstance(value, cls) else None


class Nested(Generic[S]):
    """A validator for a setting that is itself a group of settings, such as ``RETRY``."""

    def __init__(self, section: type[S]) -> None:
        self.section = section

    def __call__(self, value: object, name: str) -> S:
        """Return ``value`` as this group of settings. Raises ``InvalidOption`` if it is not one."""
        found = self.section.standing_for(value)
        if found is None:
            raise refusal(name, value, f"a {self.section.__name__}")
        return found


class NestedByName(Generic[S]):
    """A validator for a setting that maps names to groups of settings, such as ``GROUPS``.

    If one of these groups omits a setting, it inherits the value from the enclosing level.
    """

    def __init__(self, section: type[S], *, named: Reader[str], example: str) -> None:
        self.section = section
        self.named = named
        self.valid = f"a dict with at least one name, such as {example}"

    def __call__(self, value: object, name: str) -> Mapping[str, S]:
        """Return the dict ``value`` with validated names. Its values are not checked here."""
        if not isinstance(value, Mapping) or not value:
            raise refusal(name, value, self.valid)
        keys = names(value, named=self.named, within=name)
        return MappingProxyType(dict(zip(keys, value.values(), strict=True)))


def settings_of(section: type[Section]) -> tuple[Setting, ...]:
    """Return the declarations of a settings class's fields, in their order."""
    return _settings_of(section)  # type: ignore[arg-type]  # mypy takes a class for its instance


@cache
def _settings_of(section: Any) -> tuple[Setting, ...]:
    return tuple(
        replace(each.metadata[_DECLARED], attribute=each.name)
        for each in fields(section)
        if _DECLARED in each.metadata
    )


def format_value(value: object) -> str:
    """Return a value as people write it in their settings, durations in words."""
    match value:
        case timedelta():
            return in_words(value)
        case str():
            return f'"{value}"'
        case tuple():
            return f"[{', '.join(map(format_value, value))}]"
        case Section():
            return _dict(value.by_key())
        case Mapping():
            return _dict({key: format_value(each) for key, each in value.items()})
        case _:
            return str(value)


def _dict(values: Mapping[str, str]) -> str:
    return "{" + ", ".join(f'"{key}": {value}' for key, value in values.items()) + "}"
