"""Database connections of attempts, over reused server sessions. Start with ``connections``.

A *wrapper* is Django's connection object. A *session* here is the driver's *raw* connection to the
server, below the wrapper. To *reset* a session is to discard what a job has left in it.

``connections`` gives every attempt its own Django connections, and takes them back. ``pool`` holds
the idle sessions. ``postgresql`` resets a session if ``postgresql_sources`` has found that safe,
while ``sqlite`` and ``mysql`` only examine theirs. A session that is unfit for reuse is closed, and
``churn`` warns if that happens all the time. Nothing is rolled back or repaired, because a rollback
would hang on a ``COPY``. An attempt waits for the reset, or the next job could meet its advisory
lock.
"""
