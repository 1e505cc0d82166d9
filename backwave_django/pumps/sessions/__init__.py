"""Database connections of attempts, over reused server sessions. Start with ``connections``.

A *session* here is the driver's connection to the server, below Django's connection object.

``connections`` gives every attempt its own Django connections, and takes them back. ``pool`` holds
the idle sessions. ``postgresql`` resets a session if ``postgresql_sources`` has found that safe,
while ``sqlite`` and ``mysql`` only examine theirs. A session that is unfit for reuse is closed, and
``churn`` warns if that happens all the time. Nothing is rolled back or repaired, because a rollback
would hang on a ``COPY``. An attempt waits for the reset, or the next job could meet its advisory
lock.
"""
