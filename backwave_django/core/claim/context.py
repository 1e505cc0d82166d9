"""What the parts of one claim share: ``ClaimSearch`` creates the context, and passes it down."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime

from backwave_django.core.claim.ledger import CapacityLedger
from backwave_django.core.claim.tables import ClaimTables
from backwave_django.core.claim.tuning import ClaimTuning
from backwave_django.core.contract import ClaimRequest
from backwave_django.core.housekeeping import Housekeeping
from backwave_django.core.limits.subqueues import JobPosition, Subqueue


@dataclass(slots=True, kw_only=True)
class ClaimContext:
    """One claim's request, its view of the tables, and how much it has read."""

    tables: ClaimTables
    ledger: CapacityLedger
    request: ClaimRequest
    tuning: ClaimTuning
    now: datetime
    jobs_scanned: int = 0
    #: The levels of a queue share what ``list_subqueues`` has read.
    _listed: dict[tuple[str, bool, bool], Mapping[Subqueue, JobPosition] | None] = field(
        default_factory=dict
    )

    @property
    def scan_page_size(self) -> int:
        """How many rows the next page of a scan may have.

        A scan is a pass through a level's due jobs; see ``discovery``. While the pump is busy
        starting jobs, its pages are shorter, so that scanning does not delay those starts.
        """
        if self.jobs_scanned >= self.tuning.page:  # Earlier levels have used up this claim's page.
            return self.tuning.small_page
        is_busy = self.request.housekeeping is not Housekeeping.FULL
        return self.tuning.brief_page if is_busy else self.tuning.page

    def list_subqueues(
        self, queue: str, *, with_shelved: bool, one_per_share: bool
    ) -> tuple[Mapping[Subqueue, JobPosition], bool]:
        """Return the first keyed subqueues of a queue, and whether these are all.

        A short-lived pump lists more, because it ends before its scans would find them.
        """
        # Only a pump that ends after a few jobs has a ``turn_offset``.
        is_short_lived = bool(self.request.turn_offset)
        # By default, ``lookahead`` is the smallest of these limits, and ``max_subqueues`` the
        # largest. A short-lived pump gets the next larger limit, and so does a list of shares.
        if one_per_share:
            limit = self.tuning.max_subqueues if is_short_lived else self.tuning.page
        else:
            limit = self.tuning.page if is_short_lived else self.tuning.lookahead
        if (queue, with_shelved, one_per_share) not in self._listed:
            self._listed[queue, with_shelved, one_per_share] = self.tables.list_subqueues(
                queue, limit=limit + 1, with_shelved=with_shelved, one_per_share=one_per_share
            )
        # The store returns ``None`` while the jobs of paused types could make its list misleading.
        listed = self._listed[queue, with_shelved, one_per_share]
        return listed or {}, listed is not None and len(listed) <= limit
