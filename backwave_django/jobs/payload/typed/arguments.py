"""Prepares the typed values in a call's arguments for storage, and restores them.

This applies ``dump`` and ``load`` to each argument, with the annotation of its parameter.

An upcast or an operator edits arguments as plain data. ``_apply_edits`` then compares the result
with the stored arguments, so that objects keep their classes, and only changes are converted.
A parameter called ``where`` describes an argument for messages, as in "argument 'order'".
"""

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from functools import lru_cache
from inspect import Parameter, Signature
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Unpack

from django.db.models.enums import ChoicesType

from backwave_django.core.bounds import MAX_PAYLOAD_BYTES
from backwave_django.jobs.payload.annotations import resolve_annotations, resolve_parameter
from backwave_django.jobs.payload.codec import UNNAMED_ARGS_KEY, describe_argument
from backwave_django.jobs.payload.typed.classes import names_typed_class
from backwave_django.jobs.payload.typed.descriptions import describe_classes
from backwave_django.jobs.payload.typed.dump import dump
from backwave_django.jobs.payload.typed.edits import apply_edits, restore_untouched, to_plain
from backwave_django.jobs.payload.typed.json_keys import note_pasted_text
from backwave_django.jobs.payload.typed.load import load
from backwave_django.jobs.payload.typed.type_forms import join_union, simplify, split_generic
from backwave_django.logs import SafeLogger

logger = SafeLogger("backwave")

type Arguments = tuple[tuple[Any, ...], dict[str, Any]]

#: How many notes an operator gets about one argument.
_MAX_NOTES: Final = 5
_VARIADIC_KINDS: Final = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


class TypedArguments:
    """The typed arguments of one job type. ``names`` are its positional parameters."""

    def __init__(
        self,
        function: Callable[..., Any],
        *,
        wire_name: str,
        signature: Signature,
        names: Sequence[str],
        uses_annotations: bool,
    ) -> None:
        self._annotations = resolve_annotations(function) if uses_annotations else {}
        self._function = function
        self._wire_name = wire_name
        self._parameters = signature.parameters
        self._names = names
        # The cache drops a warning that repeats an earlier one with the same arguments.
        self._warn_once = lru_cache(logger.warning)

    def dump(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Arguments:
        """Prepare arguments for the codec. Raises the errors of ``dump``."""

        def dump_one(value: object, _name: str, where: str) -> Any:
            return dump(value, wire_name=self._wire_name, where=where, limit=MAX_PAYLOAD_BYTES)

        return self.map(dump_one, args, kwargs)

    def load(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Arguments:
        """Restore the typed values in decoded arguments. Raises ``ValueDoesNotFit``."""
        return self.map(self._load, args, kwargs)

    def load_upcast(self, stored: Arguments, upcast: Callable[..., Arguments]) -> Arguments:
        """Restore decoded arguments, after ``upcast`` has edited them as plain data."""

        def load_one(value: object, name: str, where: str) -> Any:
            notes: set[str] = set()
            loaded = self._load(value, name, where, notes=notes)
            for note in sorted(notes)[:_MAX_NOTES]:
                self._warn_once(
                    "upcast of %s, %s: %s; if that is wrong, return an instance",
                    self._wire_name,
                    where,
                    note,
                )
            return loaded

        edited = upcast(*to_plain(stored))
        return self.map(load_one, *_apply_edits(stored, edited))

    def load_typed_in(
        self,
        given: Arguments,
        *,
        stored: Arguments = ((), {}),
        untouched: Container[str | int] = (),
    ) -> tuple[Arguments, list[str]]:
        """Convert the JSON that an operator has typed to the annotations of the parameters.

        Returns the arguments with notes for the operator. Raises ``ValueDoesNotFit``.

        If they were edited, ``stored`` has the arguments from before, whose objects keep their
        classes. Those whose names or positions are in ``untouched`` stay as they are.
        """
        notes: list[str] = []

        def load_one(value: object, name: str, where: str) -> Any:
            found: set[str] = set()
            loaded = self._load_typed_in(value, name, where, found)
            found.update(note_pasted_text(loaded))
            notes.extend(f"In {where}, {note}." for note in sorted(found)[:_MAX_NOTES])
            return loaded

        # A form shows values such as decimals as text, which must not count as an edit. So put
        # back the stored values: first of objects' unchanged fields, then of whole arguments.
        args, kwargs = restore_untouched(stored, given)
        old_args, old_kwargs = to_plain(stored)
        edited = (
            tuple(old_args[n] if n in untouched else value for n, value in enumerate(args)),
            {key: old_kwargs[key] if key in untouched else value for key, value in kwargs.items()},
        )
        return self.map(load_one, *_apply_edits(stored, edited)), notes

    def _get_annotation(self, name: str) -> Any:
        """Return the annotation of an argument, or ``Any``.

        An argument without a parameter of its own gets the annotation of ``**kwargs``, or that of
        ``*args`` if ``name`` is empty.
        """
        parameter = self._parameters.get(name)
        if parameter is None or parameter.kind in _VARIADIC_KINDS:
            kind = Parameter.VAR_KEYWORD if name else Parameter.VAR_POSITIONAL
            parameter = next((p for p in self._parameters.values() if p.kind is kind), None)
        annotation = self._annotations.get(parameter.name, Any) if parameter else Any
        # ``Unpack`` describes all of the ``*args`` or ``**kwargs`` together, not one of them.
        return Any if split_generic(annotation)[0] is Unpack else annotation

    def find_plain(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> list[str]:
        """Return the parameters that are annotated with a class, but get plain data."""
        by_name = {**dict(zip(self._names, args, strict=False)), **kwargs}
        return [name for name in by_name if _lacks_class(by_name[name], self._get_annotation(name))]

    def describe_classes(self, names: Iterable[str]) -> dict[str, list[str]]:
        """Describe the classes that these parameters name, for the manifest."""
        return describe_classes(self._annotations.get(name, Any) for name in names)

    def _load(self, value: object, name: str, where: str, notes: set[str] | None = None) -> Any:
        annotation = self._get_annotation(name)
        return load(
            value, wire_name=self._wire_name, where=where, annotation=annotation, notes=notes
        )

    def _load_typed_in(self, value: object, name: str, where: str, notes: set[str]) -> Any:
        """Convert one argument that an operator has typed, and add any remarks to ``notes``."""
        annotation = self._get_annotation(name)
        parameter = self._parameters.get(name)
        if parameter and annotation is Any and name in self._annotations:
            # An annotation that fails to resolve also counts as ``Any``. Resolve it again, to tell
            # the operator why nothing is converted.
            try:
                resolve_parameter(parameter, self._function)
            except Exception as error:  # An annotation can be any expression.
                notes.add(f"the JSON stays as it is, because the annotation fails ({error})")
        elif parameter and parameter.default is None:  # as in ``note: str = None``
            annotation = join_union([annotation, None])
        return load(
            value,
            wire_name=self._wire_name,
            where=where,
            annotation=annotation,
            notes=notes,
            is_typed_in=True,
        )

    def map(
        self, change: Callable[[Any, str, str], Any], args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Arguments:
        """Replace each argument by ``change`` of its value, its name and its description."""
        names = dict(enumerate(self._names))
        return (
            tuple(
                change(value, names.get(index, ""), describe_argument(index, self._names))
                for index, value in enumerate(args)
            ),
            {name: change(value, name, f"argument {name!r}") for name, value in kwargs.items()},
        )


def _lacks_class(value: Any, annotation: Any) -> bool:
    """Return whether a value is plain data, although its annotation allows only typed values."""
    origin, parameters = split_generic(simplify(annotation))
    if origin is UnionType:
        return all(_lacks_class(value, member) for member in parameters if member is not NoneType)
    if origin is Annotated:
        return _lacks_class(value, parameters[0])
    # In a container, look at the items: by position in a tuple of fixed length, and at both the
    # values and the keys of a dict.
    if parameters and not names_typed_class(origin) and type(value) in {list, tuple, dict}:
        if origin is tuple and parameters[-1] is not ...:
            return any(map(_lacks_class, value, parameters, strict=False))
        if type(value) is dict and any(_lacks_class(v, parameters[-1]) for v in value.values()):
            return True
        return any(_lacks_class(item, parameters[0]) for item in value)
    # The members of Django's choices equal their plain values, so either will do.
    is_plain = type(value) in {dict, list, tuple, str, int, float}
    return is_plain and names_typed_class(origin) and not isinstance(origin, ChoicesType)


def _apply_edits(stored: Arguments, edited: Arguments) -> Arguments:
    """Apply ``apply_edits`` to a call, whose positional arguments get temporary names for that."""
    before, after = (
        {f"{UNNAMED_ARGS_KEY}{index}": value for index, value in enumerate(args)} | kwargs
        for args, kwargs in (stored, edited)
    )
    values = apply_edits(before, after)
    # The positional arguments come first. What remains after them are the keyword arguments.
    edited_args, _edited_kwargs = edited
    args = tuple(values.pop(name) for name in list(values)[: len(edited_args)])
    return args, values
