"""What pumps do in the store besides claiming and reporting, with a module for each duty.

- ``heartbeat`` renews a pump's leases.
- ``expired``, ``dead_pumps`` and ``killed_pumps`` recover the jobs of pumps that are gone.
- ``unknown_leases`` releases the jobs of a claim whose response was lost.
- ``orphaned_jobs`` and ``jobless_leases`` clean up after rows that were deleted by hand.
- ``trials`` lets a job run alone if it is suspected of crashing its process.
- ``settle`` updates the children that no report has settled, and has ``deadlines`` end overdue
  jobs.
- ``purging`` deletes rows that are past their retention.

The other modules serve these duties.
"""
