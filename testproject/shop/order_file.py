"""Reads a CSV file of order lines, as spreadsheets save it."""

import csv
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from io import StringIO
from pathlib import Path

from django import forms


@dataclass(frozen=True, slots=True, kw_only=True)
class Line:
    """One line of the file."""

    order: str
    placed_at: datetime
    customer: str
    email: str
    sku: str
    product: str
    quantity: int
    unit_price: Decimal


class LineForm(forms.Form):
    """Checks one line."""

    order = forms.CharField(max_length=20)
    # Only ISO 8601, because 01/02/2027 is a different day in different countries.
    placed_at = forms.DateTimeField(
        input_formats=[], error_messages={"invalid": "Use the format 2027-03-01 14:30."}
    )
    customer = forms.CharField(max_length=120)
    email = forms.EmailField()
    sku = forms.CharField(max_length=20)
    product = forms.CharField(max_length=120)
    quantity = forms.IntegerField(min_value=1, max_value=999)
    unit_price = forms.DecimalField(min_value=0, max_digits=10, decimal_places=2)


def read_orders(path: Path, *, encoding: str | None = None) -> list[list[Line]]:
    """Return the lines of each order. Raises ``ValueError`` that names the line and the cause."""
    orders: dict[str, dict[str, Line]] = {}
    for number, row in _rows(_decoded(path.read_bytes(), encoding)):
        form = LineForm({**row, "unit_price": _price(row["unit_price"])})
        for name, errors in form.errors.items():
            cause = str(errors[0]).rstrip(".")
            raise ValueError(f"line {number}, {name}={row[name]!r}: {cause}")
        line = Line(**form.cleaned_data)
        if orders.setdefault(line.order, {}).setdefault(line.sku, line) is not line:
            raise ValueError(f"line {number}: order {line.order} has {line.sku} twice")
    return [list(lines.values()) for lines in orders.values()]


def _price(text: str) -> str:
    """Return 1190.00 for 1,190.00 and 1.190,00. Without cents, 1,190 is ambiguous and stays."""
    found = re.fullmatch(r"(\d+|\d{1,3}(?:[.,'\s]\d{3})+)[.,](\d\d?)", text)
    return text if found is None else re.sub(r"\D", "", found[1]) + "." + found[2]


def _decoded(data: bytes, encoding: str | None) -> str:
    """Decode a file. Nothing tells code pages apart: one's "Łukasz" is another's "£ukasz"."""
    try:
        return data.decode(encoding or json.detect_encoding(data))
    except UnicodeError as error:
        raise ValueError(
            f"the file is not valid {encoding or 'Unicode'} ({error}). If a spreadsheet has saved "
            "it in a code page, name that with --encoding, such as cp1252 for western or cp1250 "
            "for central Europe, or save it as CSV UTF-8"
        ) from error
    except LookupError as error:
        raise ValueError(f"--encoding {encoding} is not a known text encoding") from error


def _rows(text: str) -> Iterator[tuple[int, dict[str, str]]]:
    """Yield each row below the header with its line number. The header shows the separator."""
    for separator in ",;\t|":
        reader = csv.reader(StringIO(text, newline=""), delimiter=separator, skipinitialspace=True)
        header: list[str] = []
        try:
            for cells in ([cell.strip() for cell in row] for row in reader):
                names = [re.sub("[ -]", "_", cell.lower()) for cell in cells]
                if all(names.count(name) == 1 for name in LineForm.base_fields):
                    header = names
                elif header and any(cells):
                    if any(cells[len(header) :]):
                        raise csv.Error("it has more cells than the header")  # noqa: TRY301
                    padded = cells + [""] * len(header)
                    yield reader.line_num, dict(zip(header, padded, strict=False))
        except csv.Error as error:
            raise ValueError(f"line {reader.line_num}: {error}") from error
        if header:
            return
    raise ValueError(f"no line has each of the columns {', '.join(LineForm.base_fields)} once")
