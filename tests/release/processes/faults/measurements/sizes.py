"""Measures CPU time and memory at a usual size and at ten times that size.

Run this file with ``python -m pytest -q -s``. It is a benchmark, not a test.
"""

import time
import tracemalloc
from contextlib import suppress
from functools import reduce

import pytest
from django.db import transaction

import backwave_django as backwave
from backwave_django.jobs.payload.codec import decode, encode_output
from backwave_django.monitor.redaction import render_masked_values
from tests.support.jobs.workflow_jobs import work


def build_rows(kilobytes):
    return [{"id": 10_000 + n, "name": "x" * 78} for n in range(10 * kilobytes)]


def build_deep_payload(kilobytes):
    return encode_output(reduce(lambda inner, _: [inner], range(195), [0] * 500 * kilobytes))


def enqueue_oversized(value):
    with suppress(backwave.PayloadTooLarge):
        work.enqueue(value)


def enqueue_chain(steps):
    reduce(lambda graph, _: graph.then(work.s(1)), range(steps), backwave.chain()).enqueue()


def enqueue_parallel(steps):
    backwave.parallel(work.s(n) for n in range(steps)).then(work.s(1)).enqueue()


#: What is measured: the usual size, what makes an input of a size, and what works on it.
CASES = {
    "payload, kB": (100, build_rows, work.enqueue),
    "output, kB": (100, build_rows, lambda value: decode(encode_output(value))),
    "page of a deep payload, kB": (40, build_deep_payload, render_masked_values),
    "refused payload, MB": (100, lambda size: ["x" * 100_000] * 10 * size, enqueue_oversized),
    "tags": (
        30,
        lambda size: {f"t{n}": n for n in range(size)},
        lambda tags: work.options(tags=tags).enqueue(1),
    ),
    "then, steps": (600, int, enqueue_chain),
    "parallel, steps": (1000, int, enqueue_parallel),
    "enqueue_many, jobs": (1000, lambda size: [(n,) for n in range(size)], work.enqueue_many),
}


def measure_cpu_seconds(operation, value):
    with transaction.atomic():
        began = time.process_time()
        operation(value)
        transaction.set_rollback(True)
        return time.process_time() - began


@pytest.mark.django_db
@pytest.mark.parametrize("name", CASES)
def test_measure(name):
    usual, make, operation = CASES[name]
    for size in (usual, 10 * usual):
        value = make(size)
        fastest = min(measure_cpu_seconds(operation, value) for _ in range(3))
        tracemalloc.start()
        measure_cpu_seconds(operation, value)
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        print(f"\n{name} {size}: {fastest * 1000:.1f} ms, {peak / 10**6:.2f} MB", end="")  # noqa: T201 - the result
