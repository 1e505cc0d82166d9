"""Runs jobs: the threads, processes and connections around a driver. Start with ``pump.pump``.

- Node: a process that runs pumps.
- Driver, shell: the part of a pump that decides, and the part that runs the driver's commands.
- Event, command: what the driver is told, and what it tells its pump to do.
- In flight: sent to the store, and not yet answered.
- Report: a store call that records outcomes. A turn is a report and a claim, sent together.
- Verdict: the store's answer to an outcome: ``applied``, ``stale`` (the lease no longer exists) or
  ``busy`` (another transaction has locked the row).
- Assignment: a claimed job that a worker has been given.
- Void: an attempt that is still running, but whose result will be discarded, as after a timeout.
- Held back: a short, computing job that waits in its pump for one of a few threads.
- Hint: a wake-up notification.
- News: a heartbeat that only stores progress and asks for cancellations.
- Upkeep: a pump's regular work besides jobs: sweeps, purges and schedules.
- Recover: to release a pump's own leases that it does not know, because a claim's answer was lost.
- Dispose: to end the leases of a dead pump before they expire.
- Halt: to stop a pump immediately, after an error that a retry cannot fix.
- Stop rule: when a pump ends by itself, such as once it is idle.
"""
