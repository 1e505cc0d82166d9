"""One project, run by ``celery worker`` on Redis and by ``runpumps``, and the answers of both."""
