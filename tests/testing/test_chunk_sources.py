"""Sources, wrappers and changes between attempts: a resumed loop is right, or it is refused."""

import csv
import json
from collections import deque
from dataclasses import make_dataclass
from inspect import isgenerator
from io import StringIO
from itertools import chain, count, product
from types import SimpleNamespace
from xml.dom import minidom
from xml.etree import ElementTree as ET

import pytest
from django.contrib.auth.models import User
from django.core.paginator import Paginator
from django.db.models import F

from backwave_django.core.errors import UsageError
from backwave_django.jobs.payload.extended_types import IntWithMetadata
from backwave_django.jobs.runtime.durable.chunks_by_offset import iter_chunks_by_offset
from backwave_django.jobs.runtime.saved_codec import (
    decode_checkpoint_value,
    encode_checkpoint_value,
)
from testproject.bench.models import Row
from tests.support.jobs.chunks import TEN, harness, run  # noqa: F401 - a fixture

Slotted = make_dataclass("Slotted", ["pk", "n"], slots=True)


class Plain:
    def __init__(self, pk, n):
        self.pk, self.n = pk, n


SHAPES = {
    "tuple": lambda pk, n: (pk, n),
    "list": lambda pk, n: [n, pk],
    "dict": lambda pk, n: {"pk": pk, "n": n, "kind": "same"},
    "nested": lambda pk, n: {"row": {"pk": pk}, "n": n},
    "dataclass": Slotted,
    "object": Plain,
    "namespace": lambda pk, n: SimpleNamespace(pk=pk, n=n),
    "unsaved": lambda pk, n: Row(n=pk * 10 + n),
}
WRAPPERS = {
    "list": list,
    "iter": iter,
    "deque": deque,
    "enumerate": enumerate,
    "listed enumerate": lambda rows: list(enumerate(rows, 1)),
    "zip": lambda rows: zip(count(100), rows),
    "zip of names": lambda rows: zip(map("name {}".format, count()), rows, strict=False),
    "map": lambda rows: map(lambda row: (row, None), rows),  # noqa: C417
    "generator": lambda rows: ({"line": n, "row": row} for n, row in enumerate(rows)),
    "numbered texts": lambda rows: ((f"INV-{n:03}", row) for n, row in enumerate(rows)),
    "items": lambda rows: dict(enumerate(rows)).items(),
    "values": lambda rows: dict(enumerate(rows)).values(),
    "pages": lambda rows: chain.from_iterable(Paginator(rows, 7)),
}
MOVES = {
    "finished rows leave": lambda rows, done: rows[done:],
    "one leaves": lambda rows, _: rows[1:],
    "one is added": lambda rows, _: [(99, 0), *rows],
    "reversed": lambda rows, _: rows[::-1],
    "rotated": lambda rows, done: rows[done:] + rows[:done],
}
HARMLESS = {
    "nothing": lambda rows, _: rows,
    "the next is corrected": lambda rows, done: [*rows[:done], (77, 7), *rows[done + 1 :]],
    "the next is deleted": lambda rows, done: rows[:done] + rows[done + 1 :],
    "more come": lambda rows, _: [*rows, (99, 0)],
}
ROWS = [(pk, pk % 5) for pk in range(1, 41)]


def resume(before, after, *, done, added_key=None):
    """Return how many rows a loop gets from ``after``, or ``None`` if it is refused."""
    _, position = next(iter_chunks_by_offset(before, done, done=0, saved_digest=None))
    digest = decode_checkpoint_value(
        encode_checkpoint_value(position, where="position", limit=4096)
    )["chunks_digest"]
    try:
        return sum(
            len(rows)
            for rows, _ in iter_chunks_by_offset(
                after, 99, done=done, saved_digest=digest, key=added_key
            )
        )
    except UsageError:
        return None


@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_rows_that_have_moved_are_refused_and_others_continue(wrapper, caplog):
    for shape, done, (name, change) in product(SHAPES, [1, 5, 15], (MOVES | HARMLESS).items()):
        changed = change(ROWS, done)
        before, after = ([SHAPES[shape](*row) for row in rows] for rows in (ROWS, changed))
        found = resume(WRAPPERS[wrapper](before), WRAPPERS[wrapper](after), done=done)
        assert found == (None if name in MOVES else len(changed) - done), (shape, done, name)
    assert not caplog.text


@pytest.mark.parametrize("reader", [csv.reader, lambda lines: csv.DictReader(lines, ["pk", "n"])])
@pytest.mark.parametrize("line", [15, 30])
def test_unfinished_line_of_a_file_may_be_corrected(reader, line):
    lines = [f"{pk},{n}" for pk, n in ROWS]
    corrected = [*lines[:line], f"{line + 1},corrected", *lines[line + 1 :]]
    assert resume(reader(lines), reader(corrected), done=15) == len(list(reader(lines))) - 15
    assert resume(reader(lines), reader(lines[:2] + lines[3:]), done=15) is None


def test_rows_that_cannot_be_compared_are_logged_or_refused(caplog):
    assert resume([object() for _ in TEN], [object() for _ in TEN[4:]], done=4) is None
    assert resume((object() for _ in TEN), (object() for _ in TEN), done=4) == 6
    assert "these rows cannot be compared" in caplog.text


XML_ITEMS = {
    "attribute": '<item id="{}" n="{}"/>',
    "text": "<item>{} {}</item>",
    "children": "<item>\n <id>{}</id>\n <n>{}</n>\n</item>",
    "deep": "<item><a><b><c><d><id>{}</id></d></c></b></a><n>{}</n></item>",
    "mixed": "<item><br/>{} {}</item>",
}
XML_READERS = {
    "list": lambda feed: ET.fromstring(feed).findall("item"),  # noqa: S314 - our own data
    "root": ET.fromstring,
    "numbered": lambda feed: enumerate(ET.fromstring(feed)),  # noqa: S314 - likewise
    "dicts": lambda feed: ({"item": item} for item in ET.fromstring(feed)),  # noqa: S314 - likewise
    "minidom": lambda feed: iter(minidom.parseString(feed).getElementsByTagName("item")),  # noqa: S318 - likewise
}


def read_feed(rows, *, item="children", reader="root"):
    return XML_READERS[reader](f"<feed>{''.join(XML_ITEMS[item].format(*r) for r in rows)}</feed>")


@pytest.mark.parametrize("reader", XML_READERS)
def test_xml_elements_are_compared_by_their_content(reader, caplog):
    for item, done, (name, change) in product(XML_ITEMS, [1, 15], (MOVES | HARMLESS).items()):
        changed = change(ROWS, done)
        before, after = (read_feed(rows, item=item, reader=reader) for rows in (ROWS, changed))
        expected = None if name in MOVES else len(changed) - done
        assert resume(before, after, done=done) == expected, (item, done, name)
    assert not caplog.text


@pytest.mark.parametrize(
    ("item", "key"),
    [("attribute", lambda item: item.get("id")), ("children", lambda item: item.findtext("id"))],
)
def test_key_that_is_added_for_xml_accepts_new_values_but_no_move(item, key):
    def resume_with(rows):
        return resume(
            read_feed(ROWS, item=item), read_feed(rows, item=item), done=15, added_key=key
        )

    assert resume_with([(pk, n + 1) for pk, n in ROWS]) == 25
    assert resume_with(ROWS[::-1]) is None


@pytest.mark.parametrize(("groups", "expected"), [("abcd", 13), ("bcd", None)])
def test_loop_may_clear_elements_before_their_parent_comes(groups, expected):
    def parse(names):
        feed = "".join(f"<group><item><id>{name}</id></item><item/></group>" for name in names)
        return ET.iterparse(StringIO(f"<feed>{feed}</feed>"))  # noqa: S314 - our own data

    chunks = iter_chunks_by_offset(parse("abcd"), 2, done=0, saved_digest=None)
    for _ in range(2):
        rows, position = next(chunks)
        for _event, element in rows:
            element.clear()
    resumed = iter_chunks_by_offset(
        parse(groups), 99, done=4, saved_digest=position["chunks_digest"]
    )
    if expected is None:
        with pytest.raises(UsageError, match="different rows"):
            next(resumed)
    else:
        assert len(next(resumed)[0]) == expected


def test_loop_over_xml_resumes_across_2_0_in_both_directions():
    note_of_2_0 = {"fields": [278197], "length": None}
    saved = IntWithMetadata(3620930535, note_of_2_0)
    ((rows, _),) = iter_chunks_by_offset(read_feed(ROWS), 99, done=15, saved_digest=saved)
    assert len(rows) == 25
    _, position = next(iter_chunks_by_offset(read_feed(ROWS), 15, done=0, saved_digest=None))
    assert position["chunks_digest"] == saved
    assert position["chunks_digest"].note.items() >= note_of_2_0.items()


def test_codes_do_not_pass_for_the_keys_of_users_who_have_left():
    codes = ["xq", "ab", "zk", "mm", "c1", "ty", "e9", "lo", "pp", "hu"]
    before, after = (
        ((code, pk) for code, pk in zip(codes, users, strict=False)) for users in (TEN, TEN[4:])
    )
    assert resume(before, after, done=4) is None


@pytest.mark.parametrize("key", ["pk", lambda row: (row["pk"],)])
def test_changed_values_are_refused_until_a_key_is_added(key):
    before, after = ([{"pk": pk, "n": n} for pk in TEN] for n in (0, 1))
    assert resume(before, after, done=4) is None
    assert resume(before, after, done=4, added_key=key) == 6


@pytest.mark.parametrize("key", ["pk", lambda row: f"#{row['pk']}"])
def test_added_key_still_refuses_rows_that_have_moved(key):
    rows = [{"pk": pk, "n": 0} for pk in TEN]
    assert resume(rows, rows, done=4, added_key=key) == 6
    assert resume(rows, rows[4:], done=4, added_key=key) is None


def test_added_key_is_refused_if_the_list_has_shrunk():
    before, after = (list(enumerate(users)) for users in (TEN, TEN[4:]))
    assert resume(before, after, done=4, added_key=0) is None


@pytest.mark.parametrize("key", [1, lambda pair: pair[1].pk])
def test_added_key_can_be_an_instance_in_the_row_or_its_primary_key(key):
    users = [User.from_db("default", ["id"], [pk]) for pk in TEN]
    before, recoded = list(zip(TEN, users, strict=True)), [("new", user) for user in users]
    assert resume(before, recoded, done=4, added_key=key) == 6
    assert resume(before, zip(TEN, users[4:], strict=False), done=4, added_key=key) is None


def test_position_of_wide_rows_stays_small():
    rows = [list(range(n, n + 2000)) for n in TEN]
    assert resume(rows, json.loads(json.dumps(rows)), done=4) == 6


SOURCES = [
    (lambda rows: list(rows.values_list("pk", "n")), 0),
    (lambda rows: list(rows.values("pk", "n")), "pk"),
    (lambda rows: rows.values_list("pk", "n", named=True).iterator(), "pk"),
    (lambda rows: dict(rows.values_list("pk", "n")).items(), 0),
]


@pytest.mark.parametrize(("source", "key"), SOURCES)
@pytest.mark.parametrize("key_from", [1, 2, None], ids=["key", "added key", "no key"])
@pytest.mark.parametrize("do_rows_leave", [False, True])
def test_job_that_updates_its_rows_continues_only_with_a_key_and_the_same_rows(
    harness,  # noqa: F811
    source,
    key,
    key_from,
    do_rows_leave,
):
    def loops(ctx):
        if ctx.lease_token == 2:
            Row.objects.filter(n__lt=4).update(n=F("n") + 100)
        rows = Row.objects.filter(n__lt=100 if do_rows_leave else 200).order_by("pk")
        sources.append(source(rows))
        has_key = key_from and ctx.lease_token >= key_from
        return [ctx.chunks(sources[-1], size=4, key=key if has_key else None)]

    sources = []
    seen, last = run(harness, loops, stop_after=1)
    if isgenerator(sources[0]):
        sources[0].close()  # Its cursor must not outlive the test's transaction.
        assert next(sources[1], None) is None
    continues = key_from and not do_rows_leave
    assert (len(seen), last.kind) == ((10, "succeeded") if continues else (4, "failed"))


@pytest.mark.parametrize("is_late", [False, True])
def test_row_that_joins_a_queryset_behind_its_position_is_logged(harness, caplog, is_late):  # noqa: F811
    def loops(ctx):
        least = 0 if is_late and ctx.lease_token == 2 else 1
        return [ctx.chunks(Row.objects.filter(n__gte=least), size=4)]

    assert run(harness, loops, stop_after=1)[0] == TEN[1:]
    assert ("missed 1 of the rows" in caplog.text) == is_late
