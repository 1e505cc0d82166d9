"""Describes the dataclasses, enums and models in a job's annotations, for the job manifest.

The manifest is a committed file that lists each job type's parameters, so that a change which would
break waiting jobs is noticed. Fields are written like parameters, as in ``"count: int = ..."``, so
that the same rules can compare them.
"""

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from enum import Enum
from typing import Any

from django.db.models import Choices

from backwave_django.jobs.payload.errors import ValueRefused
from backwave_django.jobs.payload.typed.classes import add_field_classes, get_path, is_typed_class
from backwave_django.jobs.payload.typed.layouts import find_layout
from backwave_django.jobs.payload.typed.type_forms import describe, iter_classes


def describe_classes(annotations: Iterable[Any]) -> dict[str, list[str]]:
    """Return the fields or members of each class in these annotations, spelled like parameters.

    A class goes by its bare name unless two share it, because it may move to another module.
    """
    named = (cls for annotation in annotations for cls in iter_classes(annotation))
    described: dict[type, list[str]] = {}
    # Outside a field, Django's choices are stored as plain values.
    for cls in add_field_classes([cls for cls in named if not issubclass(cls, Choices)]):
        with suppress(ValueRefused):  # No job can have a value of this class.
            if (lines := _describe_class(cls)) is not None:
                described[cls] = sorted(lines)
    counts = Counter(cls.__name__ for cls in described)
    names = (cls.__name__ if counts[cls.__name__] == 1 else get_path(cls) for cls in described)
    return dict(sorted(zip(names, described.values(), strict=True)))


def _describe_class(cls: Any) -> list[str] | None:
    if issubclass(cls, Enum):
        # A member is spelled like a parameter with a default, so that adding one breaks no job.
        return [f"{name} = ..." for name in cls.__members__]
    layout = find_layout(cls)
    if layout is None or not (is_typed_class(cls) or issubclass(cls, tuple)):
        return None
    fields = [
        f"{name}: {describe(field.annotation, is_stored=True)}"
        + (" = ..." if field.make_default else "")
        for name, field in layout.fields.items()
    ]
    return [*fields, "**extra"] if layout.allows_extra_fields else fields
