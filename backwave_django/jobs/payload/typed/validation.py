"""Runs the validators of an object whose fields are no longer those that it was created with.

A stored dataclass or model is normally restored without validation. ``load`` calls this module if
an upcast or an operator has edited a field, or if a deploy has added one or changed its type.

A ``Layout`` describes the fields of a class, and a ``State`` has the values of one instance. A
*derived* field is a dataclass field with ``init=False``, which the class computes itself.
"""

from collections.abc import Collection
from contextlib import suppress
from copy import deepcopy

from backwave_django.jobs.payload.errors import ValueRefused, format_path_segment
from backwave_django.jobs.payload.typed.layouts import Layout, State
from backwave_django.jobs.payload.typed.libraries import (
    add_field_validators,
    convert_with_pydantic,
    has_model_input_validator,
)


class AmbiguousValue(ValueRefused):
    """Raised if a field's type has changed, and its stored value may or may not need a validator.

    Take a validator that turns euros into cents. If it existed when the value was stored, it must
    not run again. If it came with the new type, it must run. Nothing stored tells which is true.
    """

    def __init__(self) -> None:
        super().__init__(
            "it may already have been through a validator, and its type has changed",
            "keep the field's former type in a union with the new one; in an argument or a "
            "position, you can instead convert it in an upcast that returns a new instance",
        )


def validate_edit(layout: Layout, state: State, changed: Collection[str]) -> State:
    """Return the state of a new object with these fields. Raises ``ValueRefused``.

    The fields that have not ``changed`` were validated before, and must stay as they are: a
    validator that hashes or scales one would do so twice.
    """
    derived = _find_derived_fields(layout)
    new = _create_anew(layout, state)
    fields = dict(state.fields)
    for name, item in new.fields.items():
        if name in derived or name in changed or name not in fields:
            fields[name] = item
        elif item != fields[name]:
            raise ValueRefused(
                f"validating the edited {layout.cls.__name__} would change its field {name!r}",
                "edit that field too, or create a new instance",
            )
    return State(fields, state.attributes | new.attributes, state.unset)


def complete_added_fields(layout: Layout, state: State, added: Collection[str]) -> State:
    """Set the ``added`` fields as in a new object, if the class still accepts the other fields."""
    with suppress(Exception):  # Adding a field with a default must not break a waiting job.
        new = validate_edit(layout, state, added)
        fields = state.fields | {name: new.fields[name] for name in added}
        return State(fields, new.attributes | state.attributes, state.unset)
    return state


def check_conversions(layout: Layout, state: State, originals: dict[str, object]) -> None:
    """Raise ``AmbiguousValue`` unless validating the ``originals`` gives the fields in ``state``.

    These fields were converted to their new types without their validators.
    """
    for validated in _validate_originals(layout, state, originals):
        for name in originals:
            if name not in validated or validated[name] != state.fields[name]:
                error = AmbiguousValue()
                error.steps.append(format_path_segment(name))
                raise error


def _validate_originals(
    layout: Layout, state: State, originals: dict[str, object]
) -> list[dict[str, object]]:
    """Return the fields that result from each way to validate ``originals``.

    There is usually one way, which is to create the object anew. But a validator of a model's whole
    input may look for field names or for aliases, so such a model is created with each of the two.

    A field is missing from a result if a validator has raised, or if it has no single alias to try.
    The caller then counts it as ambiguous. The validator may accept only raw input, so its error
    does not show whether the conversion was right.
    """
    state = state._replace(fields=state.fields | originals)
    if has_model_input_validator(layout.cls):
        aliases = _find_aliases(layout)
        with suppress(Exception):
            if all(name in aliases for name in originals):
                by_name = _create_anew(layout, state)
                by_alias = _create_anew(layout, state, keys=aliases)
                return [by_name.fields, by_alias.fields]
        return [{}]
    with suppress(Exception):
        return [_create_anew(layout, state).fields]
    # The whole object was refused, perhaps for an unchanged field. So validate each original alone.
    alone = {}
    config = layout.pydantic_config
    for name, value in originals.items():
        declared = layout.fields[name].annotation
        annotation = add_field_validators(declared, owner=layout.cls, name=name)
        with suppress(Exception):
            alone[name] = convert_with_pydantic(value, annotation, config=config)
    return [alone]


def _find_aliases(layout: Layout) -> dict[str, str]:
    """Return each field's key in the input, unless it has a path or a choice of keys."""
    fields = getattr(layout.cls, "model_fields", None) or layout.cls.__pydantic_fields__
    aliases = {name: field.validation_alias or name for name, field in fields.items()}
    return {name: alias for name, alias in aliases.items() if isinstance(alias, str)}


def _find_derived_fields(layout: Layout) -> set[str]:
    declared = getattr(layout.cls, "__dataclass_fields__", {})
    return {name for name, field in declared.items() if not field.init}


def _create_anew(layout: Layout, state: State, *, keys: dict[str, str] | None = None) -> State:
    """Construct a new object, which runs its validators. ``keys`` maps field names to aliases."""
    derived = _find_derived_fields(layout)
    defaults = {
        name: field.make_default(state.fields)
        for name, field in layout.fields.items()
        if field.make_default
    }
    # Leave out the fields that still have their defaults. Pydantic does not validate a default, and
    # might refuse the same value if it were passed.
    omitted = derived | {name for name in defaults if defaults[name] is state.fields[name]}
    # A Pydantic model knows which fields its caller passed, so only the others are left out.
    if hasattr(layout.cls, "model_fields_set"):
        omitted &= set(state.unset)
    arguments = {name: item for name, item in state.fields.items() if name not in omitted}
    if keys:
        arguments = {keys.get(name, name): item for name, item in arguments.items()}
    # A validator may change its input in place, so it gets a copy.
    return layout.read(_construct(layout, deepcopy(arguments)))


def _construct(layout: Layout, arguments: dict[str, object]) -> object:
    if layout.pydantic_config is not None and arguments:
        is_root = getattr(layout.cls, "__pydantic_root_model__", False)
        data = arguments["root"] if is_root else arguments
        return convert_with_pydantic(data, layout.cls)
    try:
        return layout.cls(**arguments)
    except (TypeError, ValueError) as error:
        raise ValueRefused(str(error)) from None
