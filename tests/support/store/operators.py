"""The results and the audit entries of operator actions."""

from collections.abc import Callable

from backwave_django.core.actions import ActionAnswer, ActionResult
from backwave_django.core.contract import Store
from tests.support.builders import (
    ONCE,
    SECOND,
    T0,
    claim_request,
    failed,
    succeeded,
)
from tests.support.memory_store import Snapshot

Observe = Callable[[], Snapshot]
DONE, REQUESTED, REFUSED = ActionResult.DONE, ActionResult.REQUESTED, ActionResult.REFUSED
CONFLICT, GONE = ActionResult.CONFLICT, ActionResult.GONE
NOW = T0 + SECOND


def told(answers: tuple[ActionAnswer, ...]) -> list[tuple[int, ActionResult, object]]:
    return [(answer.job_id.int, answer.result, answer.state) for answer in answers]


def audited(snapshot: Snapshot) -> list[tuple[object, ...]]:
    return [
        (a.action, a.target_kind, a.target, a.before, a.after, a.result) for a in snapshot.actions
    ]


def end(store: Store, *, well: bool = False) -> None:
    jobs = store.claim(claim_request(retry=ONCE), now=T0).jobs
    store.report([succeeded(job) if well else failed(job) for job in jobs], now=T0)
