"""A user's tests, in each of Django's styles."""

from urllib.request import urlopen

from django.contrib.auth.models import Group
from django.contrib.staticfiles.testing import StaticLiveServerTestCase
from django.test import SimpleTestCase, TestCase, TransactionTestCase
from notes.jobs import create_group

from backwave_django.models import Schedule
from backwave_django.testing import Harness


class RunsJobs:
    """Two tests, so that one of them runs after the database was reset."""

    def test_first(self):
        assert [schedule.name for schedule in Schedule.objects.all()] == ["nightly"]
        with Harness() as harness:
            create_group.enqueue("editors")
            assert harness.run_until_idle() == 1
        assert Group.objects.get().name == "editors"

    test_second = test_first


class WithoutDatabase(SimpleTestCase):
    def test_job_has_its_name(self):
        assert create_group.wire_name == "notes.create_group"


class RolledBack(RunsJobs, TestCase):
    pass


class Flushed(RunsJobs, TransactionTestCase):
    reset_sequences = True


class WithSomeApps(TransactionTestCase):
    available_apps = ["django.contrib.auth", "django.contrib.contenttypes"]

    def test_group_is_saved(self):
        assert Group.objects.create(name="editors").pk


class Live(RunsJobs, StaticLiveServerTestCase):
    def test_page(self):
        with urlopen(f"{self.live_server_url}/admin/login/") as page:  # noqa: S310 - its own server
            assert page.status == 200
