"""Deliberate bugs in the reference store."""

from tests.simulation.mutations.driver import Mutation

STORE = (
    Mutation(
        "the fence is dropped",
        "memory_store.reports:_record_outcome",
        "tables.leases.get(outcome.lease_id)",
        "tables.leases.get(outcome.lease_id) or tables.lease_of.get(outcome.job_id)",
    ),
    Mutation(
        "an attempt is not counted",
        "memory_store.lease_endings:end_lease",
        "job.spent += record.kind in ATTEMPT_USING_KINDS",
        "job.spent += 0",
    ),
    Mutation(
        "a limit is off by one",
        "memory_store.claims:MemoryClaimTables._capacity",
        "running=len(running)",
        "running=len(running) - 1",
    ),
    Mutation(
        "a key's limit is not looked at",
        "memory_store.claims:MemoryClaimTables._capacity",
        "queue_and_limit_keys(lease.queue, lease.limit_key)",
        "queue_and_limit_keys(lease.queue, lease.limit_key)[:1]",
    ),
    Mutation(
        "only the first of several limits is looked at",
        "memory_store.claims:MemoryClaimTables._capacity",
        "queue_and_limit_keys(lease.queue, lease.limit_key)",
        "queue_and_limit_keys(lease.queue, lease.limit_key)[:2]",
    ),
    Mutation(
        "a hold is not looked at",
        "memory_store.claims:MemoryClaimTables._capacity",
        "tables.holds.get(key, now) > now",
        "False",
    ),
    Mutation(
        "what code declares is not looked at",
        "memory_store.claims:MemoryClaimTables._capacity",
        "tables.effective_limit(key, self._request.declared)",
        "tables.effective_limit(key)",
    ),
    Mutation(
        "rates are not looked at",
        "memory_store.claims:MemoryClaimTables._capacity",
        "tables.buckets.get(key)",
        "None",
    ),
    Mutation(
        "a start takes no token",
        "memory_store.claims:MemoryClaimTables.save_buckets",
        "update(buckets)",
        "update({})",
    ),
    Mutation(
        "paused queues are served",
        "memory_store.claims:claimable_queues",
        "and not _is_paused(tables, name, now=now)",
        "",
    ),
    Mutation(
        "closed queues are served",
        "memory_store.claims:claimable_queues",
        "opens_at is None and",
        "",
    ),
    Mutation(
        "deadlines do not keep a job from being claimed",
        "memory_store.claims:MemoryClaimTables.is_claimable",
        "and (job.deadline is None or job.deadline > now)",
        "",
    ),
    Mutation(
        "a claim is not a run",
        "memory_store.claims:_lease_job",
        "job.run += 1",
        "job.run += 0",
    ),
    Mutation(
        "a cascade is one level short",
        "memory_store.lease_endings:settle_dependents",
        "parents.append(edge.child)",
        "parents.extend(())",
    ),
    Mutation(
        "edges are not marked",
        "memory_store.lease_endings:_settle_edge",
        "edge.settled = True",
        "edge.settled = False",
    ),
    Mutation(
        "one parent is enough",
        "memory_store.lease_endings:_settle_edge",
        "child.pending_parents == 0",
        "child.pending_parents <= 1",
    ),
    Mutation(
        "a parent's failure releases its dependents",
        "memory_store.lease_endings:_settle_edge",
        "if is_dependency_failed(edge.mode, tables.state_of(edge.parent)):",
        "if False:",
    ),
    Mutation(
        "an unfinished settling is forgotten",
        "memory_store.lease_endings:settle_dependents",
        "tables.settle_queue[parent] = None",
        "tables.settle_queue.pop(parent, None)",
    ),
    Mutation(
        "heartbeats renew nothing",
        "memory_store.registry:_renew_lease",
        "lease.expires_at = now + beat.lease_duration",
        "lease.progress = None",
    ),
    Mutation(
        "a wish to cancel is lost",
        "memory_store.lease_endings:end_lease",
        "if lease.cancel_requested and",
        "if False and",
    ),
    Mutation(
        "a cancellation beats a success",
        "memory_store.lease_endings:end_lease",
        "and ending.state is not JobState.SUCCEEDED",
        "",
    ),
    Mutation(
        "a lease outlives its outcome",
        "memory_store.tables:Tables.drop_lease",
        "del self.leases[lease.id]",
        "self.leases[lease.id] = lease",
    ),
    Mutation(
        "a recovery spends an attempt",
        "memory_store.sweeps:_release_lease",
        "OutcomeFields(OutcomeKind.RELEASED",
        "OutcomeFields(OutcomeKind.LAPSED",
    ),
    Mutation(
        "jobs that ran expire",
        "memory_store.sweeps:settle_queue",
        "JobState.DEAD_LETTERED if job.run else JobState.EXPIRED",
        "JobState.EXPIRED",
    ),
    Mutation(
        "live keys do not answer",
        "memory_store.enqueueing:_find_holder_or_supersede",
        "keys.taken.get(key) or tables.live_keys.get(key)",
        "keys.taken.get(key)",
    ),
    Mutation(
        "an operator leaves no trace",
        "memory_store.operators:OperatorActions._audit",
        "self._tables.actions.append(",
        "list().append(",
    ),
    Mutation(
        "a requeue keeps what was spent",
        "memory_store.operators:OperatorActions._requeue",
        "job.spent, job.due_at, job.deadline, job.unroutable_since = 0,",
        "job.spent, job.due_at, job.deadline, job.unroutable_since = job.spent,",
    ),
    Mutation(
        "a requeue leaves dependents cancelled",
        "memory_store.operators:OperatorActions._with_dependents",
        "found.append(child)",
        "pass",
    ),
    Mutation(
        "hand-backs have no grace",
        "memory_store.reports:_next_state_for_unroutable",
        "if grace_is_over and (has_wrong_arguments or not capable_pumps)",
        "if has_wrong_arguments or not capable_pumps",
    ),
    Mutation(
        "a lost job loses its place",
        "memory_store.lease_endings:end_expired_lease",
        "LostAttempt(job.id, job.due_at,",
        "LostAttempt(job.id, now,",
    ),
    Mutation(
        "a recovery takes what was claimed after it",
        "memory_store.sweeps:release_unknown_leases",
        "and lease.acquired_at <= now",
        "",
    ),
    Mutation(
        "each save starts a schedule again",
        "memory_store.schedules:save_runtime_schedule",
        "tables.schedules.get(spec.name)",
        "None",
    ),
    Mutation(
        "ticks overlap",
        "memory_store.schedules:_list_unfinished_jobs",
        "job.new.schedule == name",
        "False",
    ),
)

SHARES = (
    Mutation(
        "a share keeps its turn",
        "claim.turns:TurnOrder.end_turn",
        "move_to_end(share)",
        "move_to_end(share, last=False)",
    ),
)
