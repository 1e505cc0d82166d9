"""The invariants of the calls that jobs of a batch share."""

from collections.abc import Iterator

from tests.release.torture.audits.evidence import Evidence
from tests.release.torture.jobs import BATCH_SIZE


def check_calls(evidence: Evidence) -> Iterator[tuple[str, str]]:
    """A call has only jobs of one shop, and its failure ends none of them."""
    for call in evidence.entries_of("call.started"):
        items = call["items"]
        if {shop for shop, _act in items} != {call["shop"]} or len(items) > BATCH_SIZE:
            yield "call-mixes-nothing", f"shop {call['shop']} got {items}"
        if len(items) == 1:
            continue
        for (job_id, run), (_shop, act) in zip(call["runs"], items, strict=True):
            for row in evidence.history(job_id):
                if (row["run"], row["state"]) == (run, "dead_lettered") and act != "reject":
                    yield "shared-call-ends-no-job", f"{job_id}: {row['kind']} of run {run}"


CHECKS = (check_calls,)
