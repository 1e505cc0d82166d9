"""A program written against 2.2: jobs that wait to share a call, and a slot that a sleeper keeps.

``begin`` leaves them in that state, once a worker has run. After an upgrade, ``check_at_first`` and
``check_results`` see that the slot is still kept, and that the jobs still share their call.
"""

import backwave_django as backwave
from keeper.jobs import HOUR

calls = []


@backwave.job(batch=backwave.Batch(10, wait=1))
def index(product_ids, shop):
    calls.append((shop, product_ids))


@backwave.job(limit=backwave.Limit("exports", 1, until="finished"))
def export(name):
    backwave.current().snooze("cool down", HOUR)
    return name


def begin():
    later = index.options(delay=HOUR)
    return {
        "leading": later.enqueue([1, 2], "north"),
        "following": later.enqueue([3], "north"),
        "of_other_batch": later.enqueue([4], "south"),
        "keeping": export.enqueue("first"),
        "behind_kept_slot": export.enqueue("second"),
    }


def check_at_first(handles):
    assert len(handles["keeping"].history().attempts) == 1
    assert handles["behind_kept_slot"].history().attempts == ()


def check_results(outputs):
    assert sorted(calls) == [("north", [1, 2, 3]), ("south", [4])]
    assert (outputs["keeping"], outputs["behind_kept_slot"]) == ("first", "second")
