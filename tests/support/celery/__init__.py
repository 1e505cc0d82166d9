"""Sample projects that use Celery."""
