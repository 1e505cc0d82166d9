"""The tasks of ``celery`` with a time limit, without results, and with a chosen pool size."""

from testproject.bench.contestants import celery


class Contestant(celery.Contestant):
    """``celery worker`` with its prefork pool."""

    def unfinished(self) -> int:
        """Tasks that no worker has fetched. Nothing records the end of a task."""
        return int(self.broker.llen("bench"))
