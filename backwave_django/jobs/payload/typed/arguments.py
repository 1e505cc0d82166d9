"""Applies ``dump`` and ``load`` to the arguments of a call.

A *typed value* is a dataclass, an enum member or a Pydantic or msgspec model, and *plain data* is
anything else, such as a dict. *Notes* are remarks about a conversion for the person who caused it.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from enum import Enum
from functools import lru_cache
from typing import Any, Final

from backwave_django.core.bounds import MAX_PAYLOAD_BYTES
from backwave_django.jobs.payload.codec import UNNAMED_ARGS_KEY, describe_argument
from backwave_django.jobs.payload.typed.annotations import (
    describe,
    iter_classes,
    resolve_annotations,
)
from backwave_django.jobs.payload.typed.classes import is_typed_class
from backwave_django.jobs.payload.typed.conversion import (
    Converter,
    lacks_annotated_class,
    needs_conversion,
)
from backwave_django.jobs.payload.typed.descriptions import describe_classes
from backwave_django.jobs.payload.typed.dump import dump
from backwave_django.jobs.payload.typed.edits import apply_edits, to_plain
from backwave_django.jobs.payload.typed.json_keys import note_pasted_text
from backwave_django.jobs.payload.typed.load import load
from backwave_django.logs import SafeLogger

logger = SafeLogger("backwave")

type Arguments = tuple[tuple[Any, ...], dict[str, Any]]

#: How many notes an operator gets about one argument.
_MAX_NOTES: Final = 5


class TypedArguments:
    """The typed arguments of one job type. ``names`` are its positional parameters."""

    def __init__(
        self,
        function: Callable[..., Any],
        *,
        wire_name: str,
        names: Sequence[str],
        uses_annotations: bool,
    ) -> None:
        self._annotations = resolve_annotations(function) if uses_annotations else {}
        self._wire_name = wire_name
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

        def load_one(value: object, name: str, where: str) -> Any:
            annotation = self._annotations.get(name, Any)
            return load(value, wire_name=self._wire_name, where=where, annotation=annotation)

        return self.map(load_one, args, kwargs)

    def load_upcast(self, stored: Arguments, upcast: Callable[..., Arguments]) -> Arguments:
        """Restore decoded arguments, after ``upcast`` has edited them as plain data."""

        def load_one(value: object, name: str, where: str) -> Any:
            loaded, notes = self._load_with_notes(value, self._annotations.get(name, Any), where)
            for note in sorted(notes)[:_MAX_NOTES]:
                self._warn_once(
                    "upcast of %s, %s: %s; if that is wrong, return an instance",
                    self._wire_name,
                    where,
                    note,
                )
            return loaded

        return self.map(load_one, *_apply_edits(stored, upcast(*to_plain(stored))))

    def load_edited(
        self, stored: Arguments, edited: Arguments, *, plain_names: Collection[str] = ()
    ) -> tuple[Arguments, list[str]]:
        """Convert JSON arguments to the classes in ``stored``, or else to their annotations.

        Returns them with notes for the operator. The parameters in ``plain_names`` stay plain, and
        so do those for which ``stored`` has plain data in place of an annotated class, unless that
        is an enum.
        """
        were_plain = (name for name in self.find_plain(*stored) if not self.names_only_enums(name))
        converted = self.list_converted() - {*plain_names, *were_plain}
        notes: list[str] = []

        def load_one(value: object, name: str, where: str) -> Any:
            annotation = self._annotations[name] if name in converted else Any
            loaded, found = self._load_with_notes(value, annotation, where)
            found.update(note_pasted_text(loaded))
            notes.extend(f"In {where}, {note}." for note in sorted(found)[:_MAX_NOTES])
            return loaded

        return self.map(load_one, *_apply_edits(stored, edited)), notes

    def list_converted(self) -> set[str]:
        """Return the parameters whose annotations ask for JSON to be converted."""
        names = self._annotations.keys() - {"return"}
        return {name for name in names if needs_conversion(self._annotations[name])}

    def get_annotation(self, name: str) -> Any:
        """Return a parameter's annotation, or ``Any`` if it has none."""
        return self._annotations.get(name, Any)

    def names_only_enums(self, name: str) -> bool:
        """Return whether all typed classes in a parameter's annotation are enums."""
        classes = filter(is_typed_class, iter_classes(self.get_annotation(name)))
        return all(issubclass(cls, Enum) for cls in classes)

    def by_name(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """Return those arguments of a call that have a name."""
        return {**dict(zip(self._names, args, strict=False)), **kwargs}

    def suggest_plain_annotation(self, name: str, value: object) -> str:
        """Return an annotation with which a parameter keeps this plain value as it is."""
        return f"{describe(self._annotations[name])} | {type(value).__name__}"

    def find_plain(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> list[str]:
        """Return the parameters that are annotated with a class, but get plain data."""
        return [
            name
            for name, value in self.by_name(args, kwargs).items()
            if lacks_annotated_class(value, self._annotations.get(name, Any))
        ]

    def describe_classes(self, names: Iterable[str]) -> dict[str, list[str]]:
        """Describe the classes that these parameters name, for the manifest."""
        return describe_classes(self._annotations.get(name, Any) for name in names)

    def _load_with_notes(self, value: object, annotation: Any, where: str) -> tuple[Any, set[str]]:
        converter = Converter()
        loaded = load(
            value,
            wire_name=self._wire_name,
            where=where,
            annotation=annotation,
            converter=converter,
        )
        return loaded, converter.notes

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


def _apply_edits(stored: Arguments, edited: Arguments) -> Arguments:
    """Apply ``apply_edits`` to a call, whose positional arguments get temporary names for that."""
    before, after = (
        {f"{UNNAMED_ARGS_KEY}{index}": value for index, value in enumerate(args)} | kwargs
        for args, kwargs in (stored, edited)
    )
    values = apply_edits(before, after)
    args = tuple(values.pop(name) for name in list(values)[: len(edited[0])])
    return args, values
