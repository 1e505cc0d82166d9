"""Checks that ``chunks()`` gets the same rows again, if they are compound, such as tuples or dicts.

A loop resumes by skipping as many rows as it has finished. To check that these are still the same
rows, it saves digests of their values. They are kept in a dict, the *note*, that goes with the
loop's saved position.

A changed value may mean that somebody has corrected a row, or that the rows have *moved* to other
offsets. Nothing in the rows tells these apart, so a loop resumes only if no value has changed, or
if the job says with ``key=`` what identifies a row. Each field, or column, has its own digest, so
that a ``key=`` which a later deploy adds can still be checked against that field.

The content of XML elements has digests of its own. Positions that release 2.0 has saved lack
them, because it took an element for an opaque object.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, MappingView, Sequence, Set, Sized
from contextlib import suppress
from itertools import zip_longest
from typing import Any, Final
from weakref import WeakSet
from zlib import crc32

from django.db.models import Model

#: Further fields count as one, so that a position stays small.
_MAX_FIELDS: Final = 64
_MAX_NESTING_DEPTH: Final = 2
#: Stands for a value whose text differs in each process.
_UNSTABLE_VALUE_PLACEHOLDER: Final = "\0"


class FieldDigests:
    """A digest for each field of the rows that have been added."""

    def __init__(self) -> None:
        self.values: list[int] = []
        self._count = 0
        self._first_row: list[str] | None = None
        self._has_distinct_rows = False
        self.has_unstable_values = False

    def add(self, row: object) -> None:
        """Add the next row of the loop to the digests."""
        fields = _row_to_field_strings(row)
        # Each field's CRC continues from its previous value. Rows may differ in length, and a
        # missing field counts as empty.
        self.values = [
            crc32(f"{field or ''}\0".encode(errors="replace"), digest or 0)
            for field, digest in zip_longest(fields, self.values)
        ]
        self._count += 1
        self._first_row = self._first_row or fields
        self._has_distinct_rows |= fields != self._first_row
        self.has_unstable_values |= _UNSTABLE_VALUE_PLACEHOLDER in "".join(fields)

    @property
    def can_show_a_move(self) -> bool:
        """Whether the digests would probably change if the rows moved.

        They might not if all rows look alike, or if some value has no stable text.
        """
        return (self._has_distinct_rows or self._count == 1) and not self.has_unstable_values


class RowDigests:
    """The digests of the rows that have been added, to be compared with a position's note."""

    def __init__(self) -> None:
        self._fields = FieldDigests()
        self._xml = FieldDigests()
        self._xml_rows: WeakSet[Any] = WeakSet()

    def add(self, row: object) -> None:
        """Add the next row of the loop to the digests."""
        self._fields.add(row)
        # To ``_fields``, an XML element is a value without a stable text. So only if there is such
        # a value can a row have XML content.
        if not self._fields.has_unstable_values:
            return
        if content := list(_iter_xml_content(row, self._xml_rows)):
            self._xml.add(content)

    def to_note(self) -> dict[str, list[int]]:
        """Return the digests as a position's note has them."""
        if self._xml.values:
            return {"fields": self._fields.values, "xml": self._xml.values}
        return {"fields": self._fields.values}

    def differ_from(self, saved: Mapping[str, Any]) -> bool:
        """Return whether a note has other digests. It may lack some."""
        return any(saved.get(name, values) != values for name, values in self.to_note().items())

    def can_show_a_move(self, saved: Mapping[str, Any]) -> bool:
        """Return whether rows that had moved would probably differ from a note."""
        if "xml" in saved:
            return self._xml.can_show_a_move
        return "fields" in saved and self._fields.can_show_a_move


class AddedKeyCheck:
    """Checks the finished rows of a loop that has got a ``key=`` since it saved its position.

    No digest of the keys was saved. But if each part of the key has the saved digest of some field,
    the rows are the same, even though their other fields have changed.
    """

    def __init__(self) -> None:
        self._rows = RowDigests()
        self._key_parts = FieldDigests()
        #: A part of the key may be the primary key of a model instance in the row.
        self._instances = FieldDigests()

    def add(self, row: object, key_parts: tuple[object, ...]) -> None:
        """Add the next finished row, and the parts of its key."""
        self._rows.add(row)
        self._key_parts.add(key_parts)
        self._instances.add(tuple(_name_instance(_to_stable_string(part)) for part in key_parts))

    def is_confirmed_by(self, saved: Mapping[str, Any]) -> bool:
        """Return whether nothing has changed, or each part of the key is an unchanged field."""
        if not self._rows.differ_from(saved):
            return True
        unchanged = {*saved["fields"], *saved.get("xml", ())}
        # Each part has two candidate digests: as a plain value, and as the key of an instance.
        parts = zip_longest(self._key_parts.values, self._instances.values)
        return all(field in unchanged or instance in unchanged for field, instance in parts)


def _name_instance(primary_key: object) -> str:
    return f"row {primary_key}"


def count_rows_in_memory(source: Iterable[Any]) -> int | None:
    """Return the length of a source, or ``None`` if asking for it could run the project's code."""
    return len(source) if isinstance(source, list | tuple | dict | MappingView | deque) else None


def _row_to_field_strings(row: object) -> list[str]:
    """Return a row's fields as strings.

    Rows that are nested in a tuple, as ``zip`` produces them, are flattened.
    """
    fields: list[str] = []
    for member in _get_member_values(row) or [row]:
        inner = _get_member_values(member) if isinstance(row, tuple) else None
        fields += map(_to_stable_string, inner or [member])
    if len(fields) > _MAX_FIELDS:
        fields[_MAX_FIELDS:] = [" ".join(fields[_MAX_FIELDS:])]
    return fields


def _iter_xml_content(value: Any, earlier_rows: WeakSet[Any], depth: int = 0) -> Iterator[str]:
    """Yield the names, attributes and texts of the XML elements that a row is or contains."""
    if hasattr(type(value), "toxml"):  # minidom
        yield value.toxml()
    elif hasattr(type(value), "itertext"):  # ElementTree and lxml
        yield from _iter_element_content(value, earlier_rows)
        # The elements of lxml allow no weak references. So a loop that clears them before their
        # parent becomes a row is refused when it resumes.
        with suppress(TypeError):
            earlier_rows.add(value)
    elif depth <= _MAX_NESTING_DEPTH and (members := _get_member_values(value)):
        for member in members:
            yield from _iter_xml_content(member, earlier_rows, depth + 1)


def _iter_element_content(row: Any, earlier_rows: WeakSet[Any]) -> Iterator[str]:
    """Yield the content of an element, except for the descendants that have been rows themselves.

    Those are in the digests already, and the loop may have cleared them, as with ``iterparse``.
    """
    skipped: set[Any] = set()
    for element in row.iter():
        if element is not row and element in earlier_rows and element not in skipped:
            skipped.update(element.iter())
        if skipped and element in skipped:
            continue
        # A comment has a function as its tag.
        yield element.tag if isinstance(element.tag, str) else ""
        for name, attribute in sorted(element.items()):
            yield from (name, attribute)
        yield (element.text or "").strip()
        # What follows the row itself is not part of it, and may not have been parsed yet.
        if element is not row:
            yield (element.tail or "").strip()


def _get_member_values(value: Any) -> Sequence[Any] | None:
    """Return the values in a container or an object, in a stable order.

    Returns ``None`` for a scalar.
    """
    if isinstance(value, str | int | float | None):
        return None
    if isinstance(value, list | tuple):
        return value
    if isinstance(value, Model):
        # A saved instance is a scalar, which its primary key identifies. An unsaved one is read by
        # its fields, except those whose default is computed, such as a UUID, and so differs in each
        # attempt.
        concrete_fields = value._meta.concrete_fields  # noqa: SLF001 - Django's API
        fields = [
            field
            for field in concrete_fields
            if not (field.has_default() and callable(field.default))
        ]
        return [vars(value).get(field.attname) for field in fields] if value._state.adding else None  # noqa: SLF001 - Django's API
    if isinstance(value, Mapping):
        return [value[key] for key in sorted(value, key=str)]
    value_type: Any = type(value)
    # An object without a ``repr()`` of its own, or a dataclass or the like, is read by its
    # attributes.
    if value_type.__repr__ is object.__repr__ or hasattr(value_type, "__match_args__"):
        names = getattr(value, "__dict__", ()) or getattr(value, "__slots__", ())
        return [getattr(value, name, None) for name in sorted(names)]
    return None


def _to_stable_string(value: Any, depth: int = 0) -> str:
    """Return a text for a value that is the same in every process, or else the placeholder."""
    if isinstance(value, str | int | float | None):
        return str(value)
    if depth > _MAX_NESTING_DEPTH:
        return _UNSTABLE_VALUE_PLACEHOLDER
    if isinstance(value, Set):
        return str(sorted(_to_stable_string(member, depth + 1) for member in value))
    members = _get_member_values(value)
    # An empty container has a text, but an object without attributes may hide any state.
    if members is not None and (members or isinstance(value, Sized)):
        return f"({' '.join(_to_stable_string(member, depth + 1) for member in members)})"
    if isinstance(value, Model):
        return _name_instance(value.pk)
    text = _UNSTABLE_VALUE_PLACEHOLDER
    with suppress(Exception):  # The job itself may never ask for this text.
        # The text of a queryset would cost a query.
        text = _UNSTABLE_VALUE_PLACEHOLDER if hasattr(type(value), "values_list") else repr(value)
    return _UNSTABLE_VALUE_PLACEHOLDER if " at 0x" in text else text
