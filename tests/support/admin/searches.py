"""Searching the admin's job list."""

from tests.tools.admin_tour.pages import url

LIST, FAILURES = url("job_changelist"), url("failuregroup_changelist")


def found(client, term):
    return client.post(LIST, {"q": term}, follow=True).context["cl"].result_list
