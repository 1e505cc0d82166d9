"""The claim: how a pump gets its next jobs.

A plain job
-----------

Suppose that ``send_receipt`` is due in the default queue, and that a pump has a free slot.

The pump first asks the database which of its queues have due jobs, and at which priorities. That
one statement is the *survey*, and the jobs of one queue and priority are a *level*. The pump goes
to the first level, and takes the job that has been due the longest, skipping any that another pump
has locked. In one transaction, it marks the job as leased and inserts its lease. The job can run.

That is the whole claim for a *plain* job, which has neither a limit key nor a share. While a pump
finds only such jobs, it even reuses its last survey: see ``fast_path``.

A job with a limit
------------------

Now suppose that ``sync_account`` has ``Limit("customer:*", 2, by="customer_id")``. Customer 7 has
two jobs running and 10,000 due, and behind those is one job of customer 8. The oldest job cannot
start, and reading past 10,000 jobs in every claim would be too slow.

So the pump divides the level into *subqueues*, here one per customer. In general, a subqueue has
the jobs of one limit key and one share, and jobs that have either are *keyed*. When the survey
reports keyed jobs, the claim goes on like this:

1. **Discover.** The pump finds that both customers' subqueues have due jobs. It remembers them
   between claims, as the level's *backlog*.
2. **Plan.** It reads the first jobs and the limits of the subqueues whose turn is next.
   ``customer:7`` is full, so its subqueue is set aside, and costs nothing until that key opens.
   ``customer:8`` has a free slot, so its job goes into the plan.
3. **Lock and lease.** Another pump may have made the same plan. So the claim locks ``customer:8``,
   counts its running jobs again, leases what still fits, and charges any rate, all in one
   transaction. Only this step enforces limits. The backlog merely says where to look, and a new
   pump rebuilds it from the jobs.

Customer 8's job can now run. Two more steps look after the jobs that remain blocked:

4. **Reserve.** If other queues or other keys would starve them, they reserve their key's next slot.
5. **Shelve.** If there are many, as for customer 7, the claim puts a batch of them on a *shelf*.
   That takes them out of the index in which the survey and the discovery look for new jobs. Each
   pump discovers them by reading the shelves that it has not read yet.

What always holds
-----------------

The claim visits the levels in order, so priorities hold for any number of keys. These rules hold
for any values of ``ClaimTuning``:

- What a pump remembers, or has no room to remember, never keeps a job from starting, because the
  pump can always find a due keyed job. The job is unshelved, or on a shelf that the pump has yet to
  read, or ahead of a *scan*, which reads a level page by page. Or else its subqueue is remembered,
  or was dropped from memory, in which case the pump has noted where to scan for it. A claim is
  *exhausted*, which means that nothing more can start, only when it has ruled out all of these.
- A pump that is still reading a large blocked backlog starts a job out of order rather than stay
  idle. Otherwise priorities hold, and shares and keys take turns.
- A pump that ends after a few jobs begins its turns at a random point, so that each restart does
  not serve the same shares and keys. With ``max_jobs``, it starts at most half of its jobs out of
  order, so that no job is passed over in every run.
- ``--once`` and ``--drain`` repeat the claim until it is exhausted or their slots are full. So they
  never end while a job could start.
- A change to a limit or a hold applies at the next poll, and makes the claim measure only the keys
  that it concerns. Pausing or resuming a job type makes each pump read the shelves once more. Other
  operator actions cost the claim nothing.

Where to read on
----------------

``core.claim`` makes these decisions, and this package runs its SQL: start with ``claim``, and then
``tables``. For paused job types, see ``paused_types``. Under a strict rate, a job also needs one of
the ``permits``. While a long transaction makes complete reads slow, a pump makes them less often:
see ``floors``. For limits that jobs keep while they wait, see ``core.limits.kept``.

Why shelves are stored
----------------------

A pump cannot simply remember how far it has read. A slow transaction may commit a new job whose due
time is among the blocked jobs that the pump has passed, and no index order tells it from those. So
each blocked job is marked as shelved in the database, at the cost of one write.

The reason why a job is blocked stays in memory. A stored reason would have to be rewritten whenever
a limit changes, or the next of a job's keys fills up, and pumps with different code would disagree
about it.
"""
