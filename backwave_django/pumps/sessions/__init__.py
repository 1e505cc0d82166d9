"""Database connections of attempts, over reused server sessions. Start with ``connections``.

A *session* here is the driver's connection to the server, below Django's connection object.

``connections`` gives every attempt its own Django connections, and takes them back. ``pool`` holds
the idle sessions. ``postgresql`` resets a session, and ``sqlite`` checks that it needs no reset. A
session that is not clean is closed: nothing is rolled back or repaired, because a rollback would
hang on a ``COPY``. An attempt waits for the reset, or the next job could meet its advisory lock.
"""
