"""On MySQL and MariaDB, a statement that locks several rows names its index.

Otherwise the server may scan the table, and wait for a row that an open transaction has inserted.
``innodb_snapshot_isolation``, which newer versions of MariaDB turn on, makes an UPDATE wait even
for rows that don't match.
"""

import re
from contextlib import suppress
from importlib import import_module
from pkgutil import walk_packages

import pytest

from backwave_django import store
from backwave_django.store.backends import DATABASES
from backwave_django.store.sql.statements import Statement

MYSQL = DATABASES["mysql"]


def find_statements(value):
    """Yield the statements in ``value`` that MySQL runs. Steps are in the closure of a function."""
    match value:
        case Statement(steps=None):
            with suppress(KeyError):  # It has a placeholder that only other databases know.
                yield " ".join(value.render(MYSQL).named.split())
        case Statement(steps=steps):
            yield from find_statements([cell.cell_contents for cell in steps.__closure__ or ()])
        case dict():
            yield from find_statements(list(value.values()))
        case list() | tuple():
            for item in value:
                yield from find_statements(item)


def lacks_hint(sql):
    write = re.match(r"(?:UPDATE|DELETE FROM) `(\w+)`( FORCE INDEX)?", sql)
    if not write or write[2]:
        return False
    has_list = re.search(r" IN %\(\w+\)s", sql)
    is_by_id = re.search(r"WHERE id = %\(\w+\)s", sql)
    is_written_in_users_transactions = write[1] in {
        "backwave_job",
        "backwave_dependency",
        "backwave_checkpoint",
    }
    return bool(has_list or (is_written_in_users_transactions and not is_by_id))


def test_each_write_to_several_rows_names_its_index():
    names = [module.name for module in walk_packages(store.__path__, f"{store.__name__}.")]
    modules = [import_module(name) for name in names if "postgresql" not in name]
    statements = set(find_statements([vars(module) for module in modules]))
    assert sum("FORCE INDEX" in sql for sql in statements) > 50
    assert sorted(filter(lacks_hint, statements)) == []


@pytest.mark.parametrize(
    "template",
    [
        "UPDATE {lease}HINT SET run = 1 WHERE id {any:leases}",
        "UPDATE {dependency}HINT SET settled = {true} WHERE child_id = %(job)s",
    ],
)
def test_missing_hint_is_noticed(template):
    assert lacks_hint(Statement(template.replace("HINT", "")).render(MYSQL).named)
    assert not lacks_hint(Statement(template.replace("HINT", "{index:x}")).render(MYSQL).named)
