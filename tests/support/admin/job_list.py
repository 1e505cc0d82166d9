"""Reading the admin's job list."""

from django.urls import reverse

from backwave_django.models import Job
from tests.support.factories import (
    JobFactory,
)

LIST = reverse("admin:backwave_job_changelist")


def many(count, **values):
    return Job.objects.bulk_create(JobFactory.build_batch(count, **values))


def shown(response):
    return [job.pk for job in response.context["cl"].result_list]


def walk(client, link, parameters):
    """Follow ``link`` (newer or older) to the end; return the ids of each page."""
    pages = []
    while True:
        response = client.get(LIST + parameters)
        pages.append(shown(response))
        parameters = getattr(response.context["cl"], f"{link}_link")
        if not parameters:
            return pages
