"""The declaration of a setting: one field of a section, with everything known about it.

A section is a frozen dataclass that extends ``SettingsSection``. Each of its fields made by
``setting`` declares its valid values, its default and its meaning. The settings of the project are
read, checked, documented and shown by these declarations alone.
"""

from collections.abc import Callable, Mapping
from dataclasses import field, fields
from datetime import timedelta
from functools import cache
from typing import Any, Final, Self

from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core.durations import format_exact_duration
from backwave_django.core.settings.validators import (
    Validator,
    invalid_value_error,
    validate_dict_keys,
)

_METADATA_KEY: Final = "setting"


class DerivedDefault(Struct, frozen=True):
    """A default that depends on other settings: the function ``value``, and its description."""

    value: Callable[[Any], object]
    words: str


class Setting(Struct, frozen=True, kw_only=True):
    """The declaration of one setting. ``check`` is the ID of its system check.

    ``rule`` compares the setting with others. It gets the group of settings, and returns a
    description of the valid values, or an empty string if the value is valid.
    """

    attribute: str = ""
    read: Validator[Any]
    default: object
    meaning: str
    check: str
    rule: Callable[[Any], str]

    @property
    def key(self) -> str:
        """The setting's name in ``settings.BACKWAVE``, in capitals."""
        return self.attribute.upper()

    def resolve_default(self, section: SettingsSection) -> object:
        """Return the default, which may follow from other settings of ``section``."""
        if isinstance(self.default, DerivedDefault):
            return self.default.value(section)
        return self.default

    @property
    def is_derived(self) -> bool:
        """Whether the default is computed from other settings.

        The value ``None`` selects such a default.
        """
        return isinstance(self.default, DerivedDefault)


def setting[T](
    read: Validator[T],
    default: object,
    *,
    meaning: str,
    check: str = "",
    rule: Callable[[Any], str] = lambda _section: "",
) -> T:
    """Return a dataclass field that declares a setting of its section.

    Its key in the settings is the name of the field, in capitals. ``default`` is a value that
    ``read`` takes, or a ``DerivedDefault``. With a ``DerivedDefault``, the value ``None`` selects
    the default.
    """
    declaration = Setting(read=read, default=default, meaning=meaning, check=check, rule=rule)
    metadata = {_METADATA_KEY: declaration}
    value = None if isinstance(default, DerivedDefault) else default
    if isinstance(value, Mapping):
        return field(default_factory=lambda: value, metadata=metadata)  # type: ignore[return-value]  # as dataclasses want it
    return field(default=value, metadata=metadata)  # type: ignore[return-value]  # A field stands for its value.


class SettingsSection:
    """A group of settings. Raises ``InvalidOption`` when made with values that cannot work."""

    def __post_init__(self) -> None:
        """Validate and convert each value, so that code may pass the same forms as settings."""
        declarations = get_declared_settings(type(self))
        derived = {
            each.attribute
            for each in declarations
            if each.is_derived and getattr(self, each.attribute) is None
        }
        # ``get_inheritable_values`` reads this. The dataclass is frozen, so plain assignment fails.
        object.__setattr__(self, "_derived", derived)
        for declaration in declarations:
            value = getattr(self, declaration.attribute)
            if declaration.attribute in derived:
                value = declaration.resolve_default(self)
            object.__setattr__(
                self, declaration.attribute, declaration.read(value, declaration.attribute)
            )
        for declaration in declarations:
            expected = declaration.rule(self)
            if expected:
                raise invalid_value_error(
                    declaration.attribute, getattr(self, declaration.attribute), expected
                )

    def values(self, section: type[SettingsSection] | None = None) -> dict[str, Any]:
        """Return the values by attribute name. With ``section``, return only its settings."""
        return {
            declaration.attribute: getattr(self, declaration.attribute)
            for declaration in get_declared_settings(section or type(self))
        }

    def formatted_values(self, *, changed: bool = False) -> dict[str, str]:
        """Return the formatted values by setting name.

        With ``changed``, omit the settings that have their default value, nested ones included.
        """
        formatted = {}
        for declaration in get_declared_settings(type(self)):
            value = getattr(self, declaration.attribute)
            if changed and isinstance(value, SettingsSection):
                if nested := value.formatted_values(changed=True):
                    formatted[declaration.key] = _format_dict(nested)
            elif not changed or value != declaration.resolve_default(self):
                formatted[declaration.key] = format_value(value)
        return formatted

    @classmethod
    def from_shorthand(cls, value: object) -> Self | None:
        """Return ``value``, which is not a dict, as this group of settings, or ``None``."""
        return value if isinstance(value, cls) else None


class NestedSection[S: "SettingsSection"]:
    """A validator for a setting that is itself a group of settings, such as ``RETRY``."""

    def __init__(self, section: type[S]) -> None:
        self.section = section

    def __call__(self, value: object, name: str) -> S:
        """Return ``value`` as this group of settings.

        Raises ``InvalidOption`` if it is not one.
        """
        section = self.section.from_shorthand(value)
        if section is None:
            raise invalid_value_error(name, value, f"a {self.section.__name__}")
        return section


class NestedSectionsByName[S: "SettingsSection"]:
    """A validator for a setting that maps names to groups of settings, such as ``GROUPS``.

    If one of these groups omits a setting, it inherits the value from the enclosing level.
    """

    def __init__(self, section: type[S], *, named: Validator[str], example: str) -> None:
        self.section = section
        self.named = named
        self.valid = f"a dict with at least one name, such as {example}"

    def __call__(self, value: object, name: str) -> Mapping[str, S]:
        """Return the dict ``value`` with validated names. Its values are not checked here."""
        if not isinstance(value, Mapping) or not value:
            raise invalid_value_error(name, value, self.valid)
        keys = validate_dict_keys(value, named=self.named, within=name)
        return frozendict(zip(keys, value.values(), strict=True))


def get_declared_settings(section: type[SettingsSection]) -> tuple[Setting, ...]:
    """Return the declarations of a settings class's fields, in their order."""
    return _collect_settings_cached(section)  # type: ignore[arg-type]  # mypy takes a class for its instance


@cache
def _collect_settings_cached(section: Any) -> tuple[Setting, ...]:
    return tuple(
        replace(dataclass_field.metadata[_METADATA_KEY], attribute=dataclass_field.name)
        for dataclass_field in fields(section)
        if _METADATA_KEY in dataclass_field.metadata
    )


def format_value(value: object) -> str:
    """Return a value as people write it in their settings, durations in words."""
    match value:
        case timedelta():
            return format_exact_duration(value)
        case str():
            return f'"{value}"'
        case tuple():
            return f"[{', '.join(map(format_value, value))}]"
        case SettingsSection():
            return _format_dict(value.formatted_values())
        case Mapping():
            return _format_dict({key: format_value(item) for key, item in value.items()})
        case _:
            return str(value)


def _format_dict(values: Mapping[str, str]) -> str:
    return "{" + ", ".join(f'"{key}": {value}' for key, value in values.items()) + "}"


def get_inheritable_values(section: SettingsSection) -> dict[str, Any]:
    """Return the values by attribute name, without the defaults that were derived."""
    derived = vars(section)["_derived"]
    return {name: value for name, value in section.values().items() if name not in derived}
