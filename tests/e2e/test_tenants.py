"""Jobs in a project with django-tenants."""

import json
import subprocess
import sys

import pytest

pytestmark = pytest.mark.vendor("postgresql")


def manage(environ, *arguments, **more):
    environ = {**environ, "DJANGO_SETTINGS_MODULE": "tests.e2e.tenants.settings", **more}
    command = [sys.executable, "-m", "django", *arguments]
    done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done


def test_each_kind_of_job_and_its_child_run_in_their_tenants_schema(child_environ):
    done = manage(child_environ, "shell", "-c", "from tests.e2e.tenants.jobs import main; main()")
    kinds = ("apart", "async", "atomic", "plain")
    assert json.loads(done.stdout.splitlines()[-1]) == {
        schema: [f"{schema} {kind}{child}" for kind in kinds for child in ("", " child")]
        for schema in ("acme", "globex", "public")
    }, done.stderr
    assert "backwave.W021" not in done.stderr


def test_check_warns_if_jobs_carry_no_tenant(child_environ):
    assert "backwave.W021" in manage(child_environ, "check", WITHOUT_CARRY="1").stderr
