"""The ``about`` option: the row or string that a job is about.

People can search for the job by that subject.
"""

from collections.abc import Callable
from enum import Enum

from django.apps import apps
from django.core.exceptions import ValidationError
from django.db.models import Model

from backwave_django.core.bounds import MAX_ABOUT_CHARS
from backwave_django.core.errors import InvalidOption
from backwave_django.core.strings import match_ignoring_case, strip_invisible
from backwave_django.jobs.validators import check_key

#: A row, which needs nothing but its key: ``Order(pk=42)``. Or any other string.
type AboutSubject = Model | str
#: Returns the subject of a job from its arguments, or ``None`` if it has none.
type AboutFunction = Callable[..., AboutSubject | None]


def format_about_subject(subject: object) -> str:
    """Return a model instance as a string such as ``shop.order:42``, and a string unchanged.

    Raises ``InvalidOption`` for an instance without a primary key, and for any other type.
    """
    if isinstance(subject, Model):
        subject = format_row(subject, option="about")
    elif not isinstance(subject, str):
        hint = "must be a model instance, such as Order(pk=42), or a string"
        raise InvalidOption("about", subject, hint)
    return check_key("about", unwrap_enum_member(subject), max_chars=MAX_ABOUT_CHARS)


def format_row(row: Model, *, option: str) -> str:
    """Return a string such as ``shop.order:42``. Raises ``InvalidOption`` for an invalid key."""
    model = row._meta.concrete_model  # noqa: SLF001 - documented
    assert model is not None, "an abstract model has no instances"
    meta = model._meta  # noqa: SLF001 - documented
    parts = row.pk if meta.is_composite_pk else (row.pk,)
    if None in parts:
        hint = "has no primary key yet: save it first, and do not delete it before this call"
        raise InvalidOption(option, f"a new {meta.label}", hint)
    try:
        # A key may be given as text or number; both name the same row.
        key = tuple(
            field.to_python(part) for field, part in zip(meta.pk_fields, parts, strict=True)
        )
        return f"{meta.label_lower}:{key if meta.is_composite_pk else key[0]}"
    except ValidationError:
        hint = f"is not a primary key of {meta.label}"
        raise InvalidOption(option, row.pk, hint) from None


def unwrap_enum_member(subject: object) -> object:
    """Return the value of an enum member that is a string or an integer, or else ``subject``.

    The ``str()`` of such a member may be its name instead of its value.
    """
    return (
        subject.value if isinstance(subject, Enum) and isinstance(subject, str | int) else subject
    )


def normalize_about_query(text: str) -> str:
    """Normalize user input for a search by ``about``.

    For example, ``Shop.Order: 42`` becomes ``shop.order:42``.
    """
    label, _colon, primary_key = map(strip_invisible, text.partition(":"))
    app, _dot, model_name = label.partition(".")
    app_labels = (config.label for config in apps.get_app_configs())
    try:
        model = apps.get_model(match_ignoring_case(app, app_labels) or app, model_name)
        return format_about_subject(model(pk=primary_key)) if primary_key else strip_invisible(text)
    except LookupError, ValueError, TypeError:  # any text may be a subject
        return strip_invisible(text)
