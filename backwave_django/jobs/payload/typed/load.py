"""Turns each ``StoredObject`` in a decoded value into an instance of its class as it is now.

A stored field whose checksum is missing has either been changed by a deploy, and must be *fitted*
to its new annotation, or has a custom type that Pydantic serialized.

If an upcast or an operator has edited the value, ``edits`` has wrapped its parts:

- ``Edited`` is new or has changed, and must be converted to its annotation.
- ``Rebuilt`` has another structure than the stored value, so objects may have moved inside it.
- ``Replaceable`` is an object that may take on another class, if its annotation names one.
"""

from contextlib import suppress
from copy import deepcopy
from enum import Enum, Flag
from functools import partial, reduce
from operator import or_
from typing import Any

from msgspec import Struct

from backwave_django.core.errors import ValueDoesNotFit
from backwave_django.jobs.payload.errors import ValueRefused, at_key
from backwave_django.jobs.payload.extended_types import ObjectFields, StoredObject
from backwave_django.jobs.payload.typed import classes
from backwave_django.jobs.payload.typed.conversion import Converter
from backwave_django.jobs.payload.typed.edits import Edited, Rebuilt, Replaceable, apply_edit
from backwave_django.jobs.payload.typed.fitting import Fitter, fits
from backwave_django.jobs.payload.typed.layouts import Field, Layout, State, find_layout
from backwave_django.jobs.payload.typed.libraries import (
    add_field_validators,
    convert_with_msgspec,
    convert_with_pydantic,
    has_model_input_validator,
    is_serialized_form,
)
from backwave_django.jobs.payload.typed.type_forms import iter_classes
from backwave_django.jobs.payload.typed.validation import (
    AmbiguousValue,
    check_conversions,
    complete_added_fields,
    validate_edit,
)


def load(
    value: object,
    *,
    wire_name: str | None,
    where: str,
    annotation: Any = Any,
    notes: set[str] | None = None,
    is_typed_in: bool = False,
) -> Any:
    """Return a decoded value with its typed values restored. Raises ``ValueDoesNotFit``.

    An ``Edited`` value is converted to ``annotation`` if a person has typed it in, or if the
    annotation names a dataclass, an enum or a model. Remarks about that are added to ``notes``.
    """
    # ``is_typed_in`` affects only the conversion of the whole argument, not that of its fields.
    for_fields, for_argument = Converter(), Converter(is_typed_in=is_typed_in)
    try:
        loaded = _Loader(wire_name, for_fields).load(value, tuple(iter_classes(annotation)))
        needs_class = loaded is not None and classes.names_typed_class(annotation)
        if isinstance(value, Edited) and (is_typed_in or needs_class):
            loaded = for_argument.convert(loaded, annotation)
    except ValueRefused as error:
        raise ValueDoesNotFit(str(error.error(where))) from None
    except RecursionError:
        raise ValueDoesNotFit(f"{where}: it is nested too deeply") from None
    except Exception as error:  # Modules, defaults and validators are the project's code.
        raise ValueDoesNotFit(f"{where}: restoring it raised {type(error).__name__}") from error
    if notes is not None:
        notes |= for_fields.notes | for_argument.notes
    return loaded


class _Loader:
    """Walks through one decoded value, and restores the objects in it.

    In each method, ``expected`` has the classes in the annotation of the field or parameter that
    holds the value.
    """

    def __init__(self, wire_name: str | None, converter: Converter) -> None:
        self._converter = converter
        self._finder = classes.ClassFinder(wire_name)

    def load(self, value: Any, expected: tuple[type, ...]) -> Any:
        cls = type(value)
        if cls is list or cls is tuple:
            return cls([at_key(n, self.load, item, expected) for n, item in enumerate(value)])
        if cls is dict:
            return {key: at_key(key, self.load, item, expected) for key, item in value.items()}
        if cls is Edited:
            if value.has_unclear_copy:
                self._converter.notes.add(
                    "an item of a list could not be traced to a stored object, so it may have "
                    "another class or have been validated again"
                )
            return self.load(value.value, expected)
        if cls is Rebuilt:
            return self._load_rebuilt(value.value, expected)
        if cls is Replaceable:
            current = self._find_current_class(value.stored, expected)
            return self._load_object(value.stored, current, expected)
        if cls is StoredObject:
            return self._load_object(value, self._find_class(value, expected), expected)
        return value

    def _load_rebuilt(self, value: Any, expected: tuple[type, ...]) -> Any:
        """Restore each moved object whose class the annotation of its new place allows.

        ``ObjectFields`` is a dict that was made from a stored object, its ``origin``. If that class
        does not belong here, it stays a dict, which may still have objects among its values.
        """
        cls = type(value)
        load = self._load_rebuilt
        if cls is list or cls is tuple:
            return cls([at_key(n, load, item, expected) for n, item in enumerate(value)])
        if cls is ObjectFields and value.origin and self._is_expected(value.origin, expected):
            return self.load(apply_edit(value.origin, value), expected)
        if cls is dict or cls is ObjectFields:
            return {
                key: at_key(key, load, item, _find_field_classes(expected, key) or expected)
                for key, item in value.items()
            }
        return value

    def _is_expected(self, stored: StoredObject, expected: tuple[type, ...]) -> bool:
        """Return whether the stored class is an expected one, or a subclass of one."""
        with suppress(ValueRefused):
            bases = self._find_class(stored, expected).__mro__
            return any(cls in bases for cls in filter(classes.is_typed_class, expected))
        return False

    def _find_class(self, stored: StoredObject, expected: tuple[type, ...]) -> Any:
        return self._finder.find([stored.path, *stored.parameters], expected)

    def _find_current_class(self, stored: StoredObject, expected: tuple[type, ...]) -> Any:
        """Return the stored class, unless the annotation names one other class in its place."""
        candidates = set(filter(classes.is_typed_class, expected))
        # The class is replaced only if the annotation leaves no choice, and the value has fields or
        # is an enum member.
        if len(candidates) != 1 or Any in expected or (stored.fields is None and not stored.member):
            return self._find_class(stored, expected)
        (annotated,) = candidates
        with suppress(ValueRefused):
            if (cls := self._find_class(stored, expected)) in expected or annotated in cls.__mro__:
                return cls
        return annotated

    def _load_object(self, stored: StoredObject, cls: Any, expected: tuple[type, ...]) -> Any:
        """Build an instance of ``cls``, unless a deploy has made it another kind of class."""
        if stored.fields is not None:
            layout = None if issubclass(cls, Enum) else find_layout(cls)
            if layout and (classes.is_typed_class(cls) or issubclass(cls, tuple)):
                return layout.restore(self._load_state(stored, layout))
        elif issubclass(cls, Enum):
            return _find_member(cls, stored)
        elif cls in classes.MAPPINGS:
            return cls(dict(self.load(stored.items, expected)))
        elif classes.is_secret_class(cls):
            return cls(self.load(stored.secret, expected))
        elif classes.find_unwrapper(cls):
            return cls(self.load(stored.value, expected))
        raise ValueRefused(f"{cls.__name__} is not the kind of class that was stored")

    def _load_state(self, stored: StoredObject, layout: Layout) -> State:
        """Match an object's stored fields with the fields that its class has now.

        A new field gets its default. A removed field is an error, unless the class allows extra
        fields, or Pydantic counted it as ``unset``, because it only had its default.
        """
        remaining = dict(stored.fields or {})
        unset = []
        class_name = layout.cls.__name__
        fields: dict[str, Any] = {}
        # The stored values of the fields that were converted to a new type without their
        # validators.
        originals: dict[str, object] = {}
        for name, field in layout.fields.items():
            if name in remaining:
                item = remaining.pop(name)
                fields[name] = at_key(
                    name, self._load_field, item, field, layout, stored, originals
                )
            elif field.make_default is not None:
                fields[name] = field.make_default(fields)
                unset.append(name)
            else:
                raise ValueRefused(f"{class_name} needs the field {name!r}, which is missing")
        for name, item in remaining.items():
            if layout.allows_extra_fields:
                fields[name] = at_key(name, self.load, item, ())
            elif name not in stored.unset:  # Dropping it would lose what the caller asked for.
                raise ValueRefused(f"{class_name} has no field {name!r}")
        attributes = {
            name: at_key(name, self.load, item, ())
            for name, item in stored.attributes.items()
            if name not in fields and not name.startswith("__")
        }
        state = State(fields, attributes, [*stored.unset, *unset])
        if originals:
            check_conversions(layout, state, originals)
        return _validate_changes(layout, state, stored, added=unset, notes=self._converter.notes)

    def _load_field(
        self,
        item: object,
        field: Field,
        layout: Layout,
        stored: StoredObject,
        originals: dict[str, object],
    ) -> Any:
        """Restore one field, and convert it if it was edited or its annotation has changed."""
        value = self.load(item, field.classes)
        config = layout.pydantic_config  # ``None`` unless Pydantic validates the class
        if isinstance(item, Edited):
            if config is None:
                return self._converter.convert(value, field.annotation)
            if not item.is_renamed or fits(value, field.annotation, pydantic_config=config):
                return value  # Pydantic validates it with the whole object.
            # A stored value has moved to a field of another type, which is like a new annotation.
            return _load_pydantic_field(value, field, layout, stored, originals)
        # The value still fits if the annotation is unchanged, or has only been widened to a union.
        if field.checksum in stored.types or field.narrower_checksums & {*stored.types.split()}:
            return value
        if config is None:
            return Fitter(self._converter.convert, pydantic_config=None).fit(
                value, field.annotation
            )
        return _load_pydantic_field(value, field, layout, stored, originals)


def _find_field_classes(owners: tuple[type, ...], name: str) -> tuple[type, ...]:
    """Return the classes that a field with this name has in any of ``owners``."""
    layouts = filter(None, map(find_layout, owners))
    fields = (layout.fields[name] for layout in layouts if name in layout.fields)
    return tuple(dict.fromkeys(cls for field in fields for cls in field.classes))


def _load_pydantic_field(
    value: Any, field: Field, layout: Layout, stored: StoredObject, originals: dict[str, object]
) -> Any:
    """Load a field whose checksum was not stored.

    Either its annotation has changed, or it has a custom type. Pydantic has serialized such a
    field, which has no checksum, and only its validators can restore it.

    If the conversion has bypassed a validator, the stored value is added to ``originals``.
    """
    config = layout.pydantic_config
    convert = partial(convert_with_pydantic, config=config)
    checksums = set(stored.types.split())
    # If the class still has every stored checksum, no annotation has changed.
    if checksums <= {each.checksum for each in layout.fields.values()}:
        return convert(value, field.annotation)
    # Some field was stored without a checksum, so this one may have been serialized by Pydantic.
    if len(checksums) < len(stored.fields or ()):
        with suppress(ValueRefused):
            converted = convert(deepcopy(value), field.annotation)
            is_custom = any(map(_is_custom_type, classes.iter_item_classes(converted)))
            # The field without a checksum may be another one, while this one has a new type. So
            # accept the result only if serializing it gives the stored value again.
            if is_custom and is_serialized_form(value, converted, field.annotation, config=config):
                return converted
    fitted, has_skipped_validators = _fit_without_validators(value, field, layout)
    if has_skipped_validators:
        originals[field.name] = value
    return fitted


def _fit_without_validators(value: Any, field: Field, layout: Layout) -> tuple[Any, bool]:
    """Return a Pydantic field's value, and whether its conversion has bypassed a validator."""
    config = layout.pydantic_config
    annotation = add_field_validators(field.annotation, owner=layout.cls, name=field.name)
    fitter = Fitter(partial(convert_with_pydantic, config=config), pydantic_config=config)
    try:
        fitted = fitter.fit(deepcopy(value), annotation)
    except ValueRefused as error:
        if fitter.has_skipped_validators:
            raise AmbiguousValue from error
        raise
    if fitter.has_skipped_validators:
        return fitted, True
    # Converting a single field also bypasses a validator of the whole model's input.
    has_model_validator = has_model_input_validator(layout.cls)
    return fitted, has_model_validator and not fits(value, annotation, pydantic_config=config)


def _is_custom_type(cls: Any) -> bool:
    """Return whether Backwave cannot store this class itself, so that Pydantic must do it."""
    is_simple = cls in classes.SCALARS or classes.find_unwrapper(cls)
    return not (is_simple or classes.is_typed_class(cls) or find_layout(cls))


def _validate_changes(
    layout: Layout, state: State, stored: StoredObject, *, added: list[str], notes: set[str]
) -> State:
    """Return the state after validating the fields that were edited, or ``added`` by a deploy.

    Remarks for the operator, such as that a validator has changed an edited value, go into
    ``notes``.
    """
    if issubclass(layout.cls, Struct | tuple):  # Restoring these calls their constructors.
        return state
    edited = {name: item for name, item in (stored.fields or {}).items() if type(item) is Edited}
    if not edited:
        return complete_added_fields(layout, state, added) if added else state
    fitting = {
        name
        for name, field in layout.fields.items()
        if name in edited
        if fits(state.fields[name], field.annotation, pydantic_config=layout.pydantic_config)
    }
    # A value that only has a new name, and fits its field, was validated when it was stored.
    renamed = {name for name in fitting if edited[name].is_renamed}
    class_name = layout.cls.__name__
    try:
        validated = validate_edit(layout, state, [*edited.keys() - renamed, *added])
    except ValueRefused:
        if renamed != edited.keys():  # Not every edit is a mere rename, so the error stands.
            raise
        notes.add(f"{class_name} keeps its stored values, which validation would change or refuse")
        return state  # Each of its values was validated when the object was created.
    # Report a change by validation, unless it has only converted the input to the field's type.
    notes.update(
        f"validating {class_name} changed its edited field {name!r}"
        for name in edited.keys() & layout.fields.keys()
        if validated.fields[name] != state.fields[name]
        if name in fitting
        or _is_more_than_converted(state.fields[name], validated.fields[name], layout, name)
    )
    return validated


def _is_more_than_converted(value: Any, validated: Any, layout: Layout, name: str) -> bool:
    """Return whether validation has done more to ``value`` than convert it to the field's type.

    To find out, convert it again without the validators, and compare the results.
    """
    if layout.pydantic_config is None:
        return False
    try:
        fitted, has_skipped_validators = _fit_without_validators(value, layout.fields[name], layout)
    except Exception as error:  # A nested class may rely on the validators that were skipped.
        return isinstance(error, AmbiguousValue)
    return has_skipped_validators and fitted != validated


def _find_member(cls: type[Enum], stored: StoredObject) -> Any:
    """Find a member by its name, because ``auto()`` renumbers members when one is added."""
    names = stored.member.split("|") if issubclass(cls, Flag) else [stored.member]
    if all(name in cls.__members__ for name in names):
        return reduce(or_, (cls[name] for name in names))
    if not stored.member:
        return convert_with_msgspec(stored.value, cls)
    for member in cls:  # It may have been renamed.
        if isinstance(member.value, str) and member.value == stored.value:
            return member
    raise ValueRefused(f"{cls.__name__} has no member {stored.member}")
