"""Bugs in what a pump remembers about blocked jobs, and in how it counts strict rates."""

from tests.simulation.mutations.driver import Mutation

CLAIMS = (
    Mutation(
        "a strict rate counts claims, and not calls",
        "limits.permits:grant_permits",
        "calls.opens_at(rates)",
        "calls.now",
    ),
    Mutation(
        "a permit never expires",
        "limits.permits:_build_permit",
        "margin * _VALID_FRACTION_OF_MARGIN",
        "margin * 1_000",
    ),
    Mutation(
        "a throttled call is made after its permit",
        "limits.throttle_waits:ThrottleWait.next_step",
        "has_expired or ",
        "",
    ),
    Mutation(
        "the margin is not counted",
        "limits.buckets:count_in_window",
        "new.at + rate.margin",
        "new.at",
    ),
    Mutation(
        "a shorter period drops the starts of a longer one",
        "limits.buckets:_longest_strict_rate",
        "*filter(is_strict, others)",
        "rate",
    ),
    Mutation(
        "forgotten keys never open",
        "claim.backlog:LevelBacklog.are_forgotten_due",
        "has_opened or",
        "",
    ),
    Mutation(
        "a sleeping keeper keeps no slot",
        "memory_store.kept_slots:list_keepers",
        "not job.terminal_at",
        "job.state == 'leased'",
    ),
    Mutation(
        "freed slots go unnoticed",
        "claim.queues:QueueSearch._notice_freed_slots",
        "not claim.request.declared.limits.kept",
        "True",
    ),
    Mutation(
        "a shared call gives up for all its jobs",
        "driver.call_outcomes:CallJudge._share_outcome",
        "self._narrow_down(call, jobs, outcome)",
        "_repeat(call, jobs, outcome)",
    ),
    Mutation(
        "done items are forgotten",
        "driver.item_outcomes:combine_fates",
        "record if record.count > 1 else None",
        "None",
    ),
    Mutation(
        "items that gave up count as done",
        "driver.item_outcomes:_end",
        "not record.given_up",
        "True",
    ),
    Mutation(
        "a call takes jobs of any key",
        "claim.calls:_cohort_of",
        "job.batch_key",
        "None",
    ),
    Mutation(
        "changed limits go unnoticed",
        "claim.queues:QueueSearch._notice_changed_limits",
        "self._recheck_keys(changed)",
        "pass",
    ),
    Mutation(
        "a withheld job is polled for at once",
        "driver.pacing:PollScheduler.record_claim_result",
        "result.next_opening if withheld else next_due",
        "next_due",
    ),
    Mutation(
        "a function is let go without a warning",
        "driver.slots:Slots._stop_withholding_overdue",
        "yield c.WarnOfOverlap(lease_id=lease_id)",
        "yield from ()",
    ),
    Mutation(
        "the job of a closed owner starts",
        "driver.driver:Driver._release_jobs_of_closed_owners",
        "if not closed:",
        "if closed:",
    ),
    Mutation(
        "once ends with its first claim",
        "driver.claims:ClaimBuilder.record_result",
        "and answer.exhausted\n",
        "\n",
    ),
)
