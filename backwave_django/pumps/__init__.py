"""Runs jobs: the threads, processes and connections around a driver. Start with ``pump.pump``.

- Node: a process that runs pumps.
- Driver: the part of a pump that decides. It receives events and returns commands for the pump.
- Hint: a wake-up notification.
- Held back: a short, CPU-bound job that waits in its pump for one of a few threads.
- Evidence: an attempt's log and a sample of its stack, which show where it was when it was cut off.
- Halt: to stop a pump immediately, after an error that a retry cannot fix.
"""
