"""Events come back from many threads: none is lost, and nobody waits for what is there."""

import threading

from backwave_django.core.driver import events as e
from backwave_django.pumps.pump.inbox import Inbox

LONG = 20.0


def test_event_that_is_put_ends_a_wait_for_many() -> None:
    inbox = Inbox()
    threading.Timer(0.01, lambda: inbox.put(e.DrainRequested())).start()
    assert inbox.sleep(seconds=LONG, at_least=20)
    assert inbox.take() == [e.DrainRequested()]


def test_quiet_events_end_a_wait_once_there_are_enough() -> None:
    inbox = Inbox()

    def slip() -> None:
        for _ in range(500):
            inbox.put_with_deferred_wakeup(e.Ticked())

    for _ in range(20):
        threads = [threading.Thread(target=slip) for _ in range(4)]
        for thread in threads:
            thread.start()
        found = 0
        while found < 2_000:
            assert inbox.sleep(seconds=LONG, at_least=min(20, 2_000 - found))
            found += len(inbox.take())
        for thread in threads:
            thread.join()


def test_wait_returns_the_queued_events_after_its_timeout() -> None:
    inbox = Inbox()
    assert inbox.wait(seconds=0.001) == []
    inbox.put_with_deferred_wakeup(e.Ticked())
    assert not inbox.sleep(seconds=0.001, at_least=2)
    assert inbox.wait(seconds=LONG) == [e.Ticked()]
