"""Using the store from several threads at once."""

import threading
from collections.abc import Callable

from backwave_django.core.contract import ReportResult
from backwave_django.core.lifecycle.outcomes import Outcome, ReportStatus


def in_threads(count: int, work: Callable[[int], None]) -> None:
    """Run ``work`` in threads at once; raise what one of them raised."""
    faults: list[BaseException] = []

    def run(number: int) -> None:
        try:
            work(number)
        except BaseException as error:
            faults.append(error)

    threads = [threading.Thread(target=run, args=(n,), daemon=True) for n in range(count)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(120)
    assert not any(thread.is_alive() for thread in threads)
    if faults:
        raise faults[0]


def still_busy(outcomes: list[Outcome], reported: ReportResult) -> list[Outcome]:
    rows = zip(outcomes, reported.rows, strict=True)
    return [outcome for outcome, row in rows if row.verdict is ReportStatus.BUSY]
