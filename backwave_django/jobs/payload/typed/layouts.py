"""The fields of a class, and how to read and restore the state of its instances.

A *layout* does that for one kind of class: a dataclass, a msgspec struct, a named tuple or a
Pydantic model. A field's *checksum* covers its name and annotation. It is stored with each value,
and shows whether a deploy has changed the annotation since.
"""

import dataclasses
import sys
from collections.abc import Callable
from functools import cached_property, lru_cache, partial
from typing import Annotated, Any, Final, NamedTuple
from zlib import crc32

import msgspec
lazy from pydantic_core import PydanticUndefined

from backwave_django.jobs.payload.annotations import resolve_annotations
from backwave_django.jobs.payload.errors import ValueRefused
from backwave_django.jobs.payload.typed.type_forms import (
    describe,
    iter_classes,
    iter_narrower_types,
)

_ABSENT: Final = sentinel("_ABSENT")


class Field:
    """One field of a class. ``make_default`` gets the values of the fields before it."""

    def __init__(
        self, name: str, annotation: Any, make_default: Callable[[dict[str, Any]], Any] | None
    ) -> None:
        self.annotation = annotation
        self.make_default = make_default
        self.classes = tuple(iter_classes(annotation))
        self.checksum = _compute_checksum(name, annotation)
        self.name = name

    @cached_property
    def narrower_checksums(self) -> set[str]:
        """The checksums of former annotations whose values all fit this one."""
        narrower = iter_narrower_types(self.annotation)
        return {_compute_checksum(self.name, annotation) for annotation in narrower}


def _compute_checksum(name: str, annotation: Any) -> str:
    return f"{crc32(f'{name}: {describe(annotation, is_stored=True)}'.encode()):08x}"[:6]


class State(NamedTuple):
    """An object's fields, its other attributes, and the fields that Pydantic counts as unset."""

    fields: dict[str, Any]
    attributes: dict[str, Any]
    unset: list[str]


class Layout:
    """The layout of a dataclass, and the base of the other layouts."""

    def __init__(self, cls: Any) -> None:
        self.cls = cls
        self.fields = self._find_fields()
        #: The configuration of a class that Pydantic validates, otherwise ``None``.
        self.pydantic_config: Any = None
        if is_pydantic_class(cls):
            self.pydantic_config = cls.model_config if is_model(cls) else {}
        self.allows_extra_fields = (self.pydantic_config or {}).get("extra") == "allow"

    def _find_fields(self) -> dict[str, Field]:
        fields = self._build_fields(dataclasses.fields(self.cls), missing=dataclasses.MISSING)
        validated = _build_pydantic_fields(getattr(self.cls, "__pydantic_fields__", {}))
        return {name: validated.get(name, field) for name, field in fields.items()}

    def _build_fields(self, declared: Any, *, missing: object) -> dict[str, Field]:
        def make_default(field: Any, _values: dict[str, Any]) -> Any:
            return field.default_factory() if field.default is missing else field.default

        annotations = resolve_annotations(self.cls)
        fields = {}
        for field in declared:
            is_required = field.default is missing and field.default_factory is missing
            default = None if is_required else partial(make_default, field)
            fields[field.name] = Field(field.name, annotations.get(field.name, Any), default)
        return fields

    def read(self, value: Any) -> State:
        """Return the state of an instance. Raises ``ValueRefused``."""
        try:
            # ``restore`` creates instances in this way, so check now that it will work.
            object.__new__(self.cls)
        except TypeError:
            problem = f"{self.cls.__name__} inherits from a built-in type"
            raise ValueRefused(problem, "keep that value in a field") from None
        state: Any = object.__getstate__(value)
        in_dict, in_slots = state if isinstance(state, tuple) else (state, {})
        return self._read_state(value, (in_dict or {}) | in_slots)

    def _read_state(self, value: Any, attributes: dict[str, Any]) -> State:
        fields = {name: getattr(value, name, _ABSENT) for name in self.fields}
        return self._build_state(fields, attributes)

    def _build_state(self, fields: dict[str, Any], attributes: dict[str, Any]) -> State:
        for name, item in fields.items():
            if item is _ABSENT:
                raise ValueRefused(f"its field {name!r} has no value", "give it a default")
        others = {
            name: item
            for name, item in attributes.items()
            if name not in fields and not name.startswith("__") and not self._is_cached(name)
        }
        return State(fields, others, [])

    def _is_cached(self, name: str) -> bool:
        """Return whether an attribute is a ``cached_property``, of Python or of Django."""
        return type(getattr(self.cls, name, None)).__name__ == cached_property.__name__

    def restore(self, state: State) -> Any:
        """Return an instance with this state."""
        instance = object.__new__(self.cls)
        for name, item in (state.fields | state.attributes).items():
            object.__setattr__(instance, name, item)
        return instance


class _StructLayout(Layout):
    """A struct can only be made by its constructor, which runs ``__post_init__``."""

    def _find_fields(self) -> dict[str, Field]:
        try:
            return self._build_fields(msgspec.structs.fields(self.cls), missing=msgspec.NODEFAULT)
        except NameError as error:
            problem = f"the annotations of {self.cls.__name__} cannot be resolved ({error})"
            raise ValueRefused(problem, "import that name at runtime") from None

    def read(self, value: Any) -> State:
        return self._read_state(value, getattr(value, "__dict__", {}))

    def restore(self, state: State) -> Any:
        instance = self.cls(**state.fields)
        if state.attributes:
            vars(instance).update(state.attributes)
        return instance


class _NamedTupleLayout(Layout):
    def _find_fields(self) -> dict[str, Field]:
        annotations = resolve_annotations(self.cls)
        defaults = self.cls._field_defaults
        return {
            name: Field(
                name,
                annotations.get(name, Any),
                # ``make_default`` is called with the earlier fields, which ``get`` takes as an
                # unused fallback.
                partial(defaults.get, name) if name in defaults else None,
            )
            for name in self.cls._fields
        }

    def read(self, value: Any) -> State:
        return self._read_state(value, {})

    def restore(self, state: State) -> Any:
        return self.cls._make(state.fields.values())


class _ModelLayout(Layout):
    def _find_fields(self) -> dict[str, Field]:
        # Only resolve forward references. Clients such as openai defer the rest of the work.
        if not getattr(self.cls, "__pydantic_fields_complete__", self.cls.__pydantic_complete__):
            self.cls.model_rebuild(raise_errors=False)
        return _build_pydantic_fields(self.cls.model_fields)

    def read(self, value: Any) -> State:
        extra = value.model_extra or {}
        if clashing := extra.keys() & self.fields.keys():
            name = min(clashing)
            raise ValueRefused(f"it has both a field and an extra value {name!r}", "use the alias")
        fields = {name: vars(value).get(name, _ABSENT) for name in self.fields} | extra
        state = self._build_state(fields, vars(value) | (value.__pydantic_private__ or {}))
        return state._replace(unset=[name for name in fields if name not in value.model_fields_set])

    def restore(self, state: State) -> Any:
        attributes = dict(state.attributes)
        extra = dict(state.fields)
        private = {}
        fields = {name: extra.pop(name) for name in self.fields}
        for name, declared in self.cls.__private_attributes__.items():
            if name in attributes:
                private[name] = attributes.pop(name)
            elif declared.default_factory is not None:
                private[name] = declared.default_factory()
            elif declared.default is not PydanticUndefined:
                private[name] = declared.get_default()
        # Set Pydantic's own attributes directly, so that no validator runs a second time.
        instance = object.__new__(self.cls)
        object.__setattr__(instance, "__dict__", fields | attributes)
        object.__setattr__(instance, "__pydantic_fields_set__", state.fields.keys() - state.unset)
        if not self.cls.__pydantic_root_model__:
            object.__setattr__(
                instance, "__pydantic_extra__", extra if self.allows_extra_fields else None
            )
        if self.cls.__private_attributes__:
            object.__setattr__(instance, "__pydantic_private__", private)
        elif not self.cls.__pydantic_root_model__:
            object.__setattr__(instance, "__pydantic_private__", None)
        return instance


def _build_pydantic_fields(declared: dict[str, Any]) -> dict[str, Field]:
    def make_default(info: Any, values: dict[str, Any]) -> Any:
        if getattr(info, "default_factory_takes_validated_data", False):  # since Pydantic 2.10
            return info.default_factory(values)
        return info.get_default(call_default_factory=True)

    return {
        name: Field(
            name,
            Annotated[info.annotation, *info.metadata] if info.metadata else info.annotation,
            None if info.is_required() else partial(make_default, info),
        )
        for name, info in declared.items()
    }


def is_model(cls: type) -> bool:
    """Return whether a class is a Pydantic 2 model, without importing Pydantic."""
    base = getattr(sys.modules.get("pydantic.main"), "BaseModel", None)
    return base in cls.__mro__ and hasattr(cls, "model_validate")


def is_pydantic_class(cls: type) -> bool:
    """Return whether a class is a Pydantic model or a Pydantic dataclass."""
    return is_model(cls) or hasattr(cls, "__pydantic_fields__")


@lru_cache(maxsize=4096)
def find_layout(cls: Any) -> Layout | None:
    """Return the layout of a class with fields, or ``None``. Raises ``ValueRefused``."""
    if is_model(cls):
        return _ModelLayout(cls)
    if issubclass(cls, msgspec.Struct):
        return _StructLayout(cls)
    if issubclass(cls, tuple) and hasattr(cls, "_field_defaults"):
        return _NamedTupleLayout(cls)
    return Layout(cls) if dataclasses.is_dataclass(cls) else None
