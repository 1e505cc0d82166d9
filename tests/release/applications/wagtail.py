"""Wagtail: a published page is indexed through the backend for Django's tasks."""

# ruff: noqa: PLC0415 - Only the environment of the application has its modules.

from tests.release.applications.scripting import (
    print_step,
    run_command_in_background,
    run_system_check,
    until,
)

PACKAGE = "wagtail==8.1.*"
GUIDE = "use-django-tasks.md"
SETTINGS = """
INSTALLED_APPS += ["wagtail.search", "wagtail.users", "wagtail.admin", "wagtail", "taggit"]
INSTALLED_APPS += ["wagtail.images", "wagtail.documents", "django.contrib.postgres"]
WAGTAIL_SITE_NAME = "Birds"
WAGTAILADMIN_BASE_URL = "http://localhost"
# The guide
"""
URLS = 'path("cms/", include("wagtail.admin.urls")), path("", include("wagtail.urls"))'


def main():
    from wagtail.models import Page

    from backwave_django.models import Job

    def find():
        return [page.title for page in Page.objects.live().search("herons")]

    names, text = run_system_check()
    assert not {name for name in names if name.startswith("E")}, text
    page = Page.objects.get(depth=2).add_child(instance=Page(title="Migrating herons", live=False))
    page.save_revision().publish()
    assert find() == []
    with run_command_in_background("runpumps"):
        until(lambda: not Job.objects.filter(terminal_at=None).exists(), what="the end of all jobs")
    assert find() == ["Migrating herons"]
    assert set(Job.objects.values_list("state", flat=True)) == {"succeeded"}
    print_step("a published page is found once a worker has indexed it")


if __name__ == "__main__":
    import django

    django.setup()
    main()
