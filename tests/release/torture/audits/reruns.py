"""Invariants of reruns and dropped events."""

_KEPT_COLUMNS = ("wire_name", "queue", "unique_key", "scheduled_for")


def check_reruns_match_audit_log(evidence):
    """Each logged rerun has made one copy of a succeeded job, and there are no other copies."""
    logged = {
        action["after"]["rerun_as"]: action["target"]
        for action in evidence.actions
        if action["action"] == "rerun" and "rerun_as" in action["after"]
    }
    for copy in logged.keys() - evidence.jobs.keys():
        yield "rerun-copied-once", f"{copy}, the rerun of {logged[copy]}, is gone"
    for copy, original in evidence.originals.items():
        old, new = evidence.jobs[original], evidence.jobs[copy]
        if logged.get(copy) != original or old["state"] != "succeeded":
            yield "rerun-copied-once", f"{copy}: no rerun of a succeeded {original} was logged"
        if changed := [name for name in _KEPT_COLUMNS if old[name] != new[name]]:
            yield "rerun-is-faithful", f"{copy} differs from {original} in {changed}"


def check_dropped_events_stay_unseen(evidence):
    """No run after a requeue gets the event that the requeue has dropped."""
    for dropped in evidence.entries_of("approval.dropped"):
        for seen in evidence.entries_of("approval.denied"):
            if seen["job"] == dropped["job"] and seen["run"] > dropped["run"]:
                yield "dropped-event-unseen", f"{seen['job']}: seen in run {seen['run']}"


CHECKS = (check_reruns_match_audit_log, check_dropped_events_stay_unseen)
