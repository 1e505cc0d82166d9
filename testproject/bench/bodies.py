"""What the measured jobs do, the same for every contestant."""

import asyncio
import os
import time

from testproject.bench.ledger import END, START, Ledger

ROWS = 1_000
#: The rows of ``items``. Calls that run at the same time must not wait for each other's locks.
ITEM_ROWS = 20_000
BATCH_SIZE = 200
BATCH_WAIT_SECONDS = 0.1
SLEEP_SECONDS = 0.01
MAIL_SECONDS = 0.05
AWAIT_SECONDS = float(os.environ.get("BENCH_AWAIT_SECONDS", "5"))

_ledger: list[Ledger] = []


def ledger() -> Ledger:
    """Return this process's ledger."""
    if not _ledger:
        _ledger.append(Ledger())
    return _ledger[0]


def noop(number: int) -> None:
    """Write that it ran."""
    book = ledger()
    book.write(START, number)
    book.write(END, number)


def sleep(number: int) -> None:
    """Wait as a body waits that talks to some service."""
    book = ledger()
    book.write(START, number)
    time.sleep(SLEEP_SECONDS)
    book.write(END, number)


async def await_answer(number: int) -> None:
    """Wait on an event loop, as for the answer of a slow API."""
    book = ledger()
    book.write(START, number)
    await asyncio.sleep(AWAIT_SECONDS)
    book.write(END, number)


def compute(number: int) -> None:
    """Keep a core busy with Python code."""
    book = ledger()
    book.write(START, number)
    sum(each * each for each in range(200_000))
    book.write(END, number)


def spin(_number: int) -> None:
    """Keep a core busy until the worker is killed, beside the jobs that are measured."""
    while True:
        sum(each * each for each in range(200_000))


def occupy(_number: int) -> None:
    """Hold a slot until the worker is killed."""
    time.sleep(3600)


def limited(number: int) -> None:
    """Do as ``sleep`` does, under a limit."""
    sleep(number)


def orm(number: int) -> None:
    """Read one row and update it, through Django's ORM."""
    from testproject.bench.models import Row

    book = ledger()
    book.write(START, number)
    row = Row.objects.get(pk=number % ROWS + 1)
    row.n += 1
    row.save(update_fields=["n"])
    book.write(END, number)


def items(numbers: list[int]) -> None:
    """Do what ``orm`` does for many rows, with one read and one write."""
    from django.db.models import F

    from testproject.bench.models import Row

    book = ledger()
    book.write(START, *numbers)
    rows = Row.objects.in_bulk([number % ITEM_ROWS + 1 for number in numbers])
    Row.objects.filter(pk__in=rows).update(n=F("n") + 1)
    book.write(END, *numbers)


def insert(number: int) -> None:
    """Insert one row, through Django's ORM."""
    from testproject.bench.models import Row

    book = ledger()
    book.write(START, number)
    Row.objects.create(n=number)
    book.write(END, number)


def mail(number: int) -> None:
    """Read two rows, wait as for a mail server, and write one row."""
    from testproject.bench.models import Row

    book = ledger()
    book.write(START, number)
    row = Row.objects.get(pk=number % ROWS + 1)
    row.n = Row.objects.get(pk=ROWS - number % ROWS).n + 1
    time.sleep(MAIL_SECONDS)
    row.save(update_fields=["n"])
    book.write(END, number)


def nap(number: int) -> None:
    """Run for ten seconds, for the measure of how soon a killed job is run again."""
    book = ledger()
    book.write(START, number)
    time.sleep(0.0 if book.path.with_suffix(".quick").exists() else 10.0)
    book.write(END, number)


async def anoop(number: int) -> None:
    """``noop`` for workers with an event loop."""
    noop(number)


async def asleep(number: int) -> None:
    """``sleep`` for workers with an event loop."""
    ledger().write(START, number)
    await asyncio.sleep(SLEEP_SECONDS)
    ledger().write(END, number)


async def aorm(number: int) -> None:
    """``orm`` for workers with an event loop."""
    from testproject.bench.models import Row

    ledger().write(START, number)
    row = await Row.objects.aget(pk=number % ROWS + 1)
    row.n += 1
    await row.asave(update_fields=["n"])
    ledger().write(END, number)


async def amail(number: int) -> None:
    """``mail`` for workers with an event loop."""
    from testproject.bench.models import Row

    ledger().write(START, number)
    row = await Row.objects.aget(pk=number % ROWS + 1)
    row.n = (await Row.objects.aget(pk=ROWS - number % ROWS)).n + 1
    await asyncio.sleep(MAIL_SECONDS)
    await row.asave(update_fields=["n"])
    ledger().write(END, number)


async def async_queries(number: int) -> None:
    """Read and update a row twice, which makes four queries through Django's async ORM."""
    from testproject.bench.models import Row

    ledger().write(START, number)
    for _ in range(2):
        row = await Row.objects.aget(pk=number % ROWS + 1)
        row.n += 1
        await row.asave(update_fields=["n"])
    ledger().write(END, number)


ASYNC_BODIES = {"noop": anoop, "sleep": asleep, "orm": aorm, "mail": amail, "await": await_answer}
BODIES = {"noop": noop, "sleep": sleep, "orm": orm, "mail": mail, "nap": nap, "limited": limited}
