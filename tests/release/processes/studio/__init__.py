"""A project with jobs, Django's tasks and Celery's tasks, whose settings each test extends."""
