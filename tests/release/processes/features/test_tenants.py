"""Jobs in a project with django-tenants."""

import json
import re
import subprocess
import sys

import pytest

pytestmark = pytest.mark.database("postgresql")


def manage(environ, *arguments, **more):
    environ = {
        **environ,
        "DJANGO_SETTINGS_MODULE": "tests.release.processes.tenants.settings",
        **more,
    }
    command = [sys.executable, "-m", "django", *arguments]
    done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done


def told(environ, story, **more):
    code = (
        "from tests.release.processes.tenants import scenarios; "
        f"scenarios.run_scenario(scenarios.{story})"
    )
    done = manage(environ, "shell", "-c", code, **more)
    return json.loads(done.stdout.splitlines()[-1]), done.stderr


@pytest.mark.long
@pytest.mark.parametrize("recipe", ["ours", "by hand"])
def test_each_kind_of_job_and_its_child_run_in_their_own_tenant_or_not_at_all(
    child_environ, recipe
):
    seen, log = told(child_environ, "running", RECIPE=recipe)
    kinds, living = ("apart", "async", "atomic", "flow", "plain"), ("acme", "globex", "public")
    assert seen["groups"] == {
        "rowless": [],
        "replaced": [],
        **{
            schema: [f"{schema} {kind}{child}" for kind in kinds for child in ("", " child")]
            for schema in living
        },
    }, log
    assert seen["found"] == {"acme": 1, "globex": 1, "public": 7, "rowless": 1, "replaced": 0}
    assert seen["lost"] == [["dead_lettered", 1]]
    assert "backwave.W021" not in log
    assert ("backwave.W024" in log) == (recipe == "by hand")
    if recipe == "ours":
        assert seen["who"] == {name: ["Tenant", f"{name}.test"] for name in living}


def test_each_kind_of_job_runs_in_its_tenant_with_only_carry_set(child_environ):
    seen, log = told(child_environ, "running_each_kind")
    kinds = seen.pop("kinds")
    assert seen == {"acme": kinds, "globex": kinds, "public": []}, log


def test_coroutines_and_their_threads_have_the_tenant_of_the_code_around_them(child_environ):
    seen, log = told(child_environ, "looking_from_coroutines")
    kinds = ("async def", "asyncio.run", "atomic", "async_to_sync", "switch before the loop")
    assert seen == {
        **{kind: [["acme"], ["globex"], ["acme"], ["acme"]] for kind in kinds},
        **{f"{kind} in public": [["public"], ["globex"], ["public"], ["public"]] for kind in kinds},
        "thread with a tenant": ["acme", "globex"],
        "closed generator": [["globex"], ["acme"]],
        # A thread that jobs share keeps no job's tenant.
        **{name: [name, "public"] for name in ("acme", "globex", "public")},
    }, log


@pytest.mark.not_on_pool("its jobs share the objects of a module")
def test_context_that_outlives_a_job_gives_its_tenant_to_no_other_job(child_environ):
    seen, log = told(child_environ, "outliving_contexts")
    assert seen == [
        ["acme", "acme", "acme", "acme"],
        # The last call runs on a thread that has never got this job's context.
        ["globex", "globex", "globex", "refused"],
        ["public", "public", "public", "refused"],
        None,
        {
            "inherited": ["refused", "globex", "public", "refused"],
            "entered": ["acme", "globex", "public", "acme"],
        },
        "acme",
        ["globex", "globex", "globex"],
    ], log
    assert "a query has outlived its job" in log


@pytest.mark.not_on_pool("starts no worker")
def test_check_refuses_threads_that_inherit_a_tenant(child_environ):
    with pytest.raises(AssertionError, match=r"(?s)backwave\.E110.*THREAD_INHERIT_CONTEXT=0"):
        manage(child_environ, "check", PYTHON_THREAD_INHERIT_CONTEXT="1")


def test_switch_in_a_copy_of_the_context_lasts_but_leaves_concurrent_code_alone(child_environ):
    (lasting, separate), log = told(child_environ, "switching_in_copies")
    assert lasting == [["globex"]] * 6, log
    assert separate == [[["globex"], ["acme"]]] * 4, log


@pytest.mark.long
def test_replica_that_the_project_switches_along_has_the_tenant_of_each_coroutine(child_environ):
    seen, log = told(child_environ, "reading_a_replica", HAS_REPLICA="1")
    assert seen == ["succeeded", [["acme"], ["globex"], ["acme"], ["acme"]]], log


@pytest.mark.long
@pytest.mark.not_on_pool("its jobs share the threads of one event loop")
def test_async_job_of_the_public_schema_needs_no_thread_to_end(child_environ):
    seen, log = told(child_environ, "ending_beside_a_busy_thread", HAS_ONE_ASYNC_THREAD="1")
    assert seen == ["succeeded", "succeeded"], log


def test_running_job_stops_when_somebody_else_deletes_its_tenant(child_environ):
    seen, log = told(child_environ, "dropping")
    assert seen == {"states": [*["dead_lettered"] * 12, "succeeded"], "public": ["kept"]}, log


@pytest.mark.long
def test_call_keeps_its_tenant_on_the_way_to_the_enqueue_or_is_refused(child_environ):
    seen, log = told(child_environ, "crossing")
    assert seen == {"groups": ["commit", "view"], "content_type": 9001, "language": "fr"}, log


@pytest.mark.not_on_pool("starts no worker")
def test_each_tenant_has_its_own_saved_schedules_and_a_shared_hold_is_logged(child_environ):
    seen, log = told(child_environ, "scheduling")
    assert seen == {
        "acme": ["of acme"],
        "globex": ["kept", "of globex"],
        "public": ["kept", "of public"],
        "retired by acme": 0,
        "retired by public": 1,
    }, log
    assert re.findall(r"(\S+) holds a limit key that does not name", log) == ["tenants.shared"]


@pytest.mark.parametrize("recipe", ["ours", "by hand"])
def test_unique_key_of_another_tenant_is_refused_and_costs_no_job(child_environ, recipe):
    seen, log = told(child_environ, "colliding", RECIPE=recipe)
    assert seen == {
        "acme": ["first", "in line"],
        "globex": ["in line", "own"],
        "public": ["public"],
    }, log


@pytest.mark.long
def test_callback_and_call_keep_the_tenant_in_which_they_were_made(child_environ):
    seen, log = told(child_environ, "committing")
    assert seen == {
        "acme": ["call from globex", "call from public", "from globex", "from public"],
        "globex": ["constant", "entered"],
        "public": [],
    }, log


@pytest.mark.parametrize("recipe", ["ours", "by key"])
@pytest.mark.not_on_pool("starts no worker")
def test_search_finds_the_jobs_of_its_tenant_whatever_else_they_carry(child_environ, recipe):
    assert told(child_environ, "searching", RECIPE=recipe)[0] == 1


@pytest.mark.not_on_pool("starts no worker")
def test_harness_in_a_tenant_runs_each_job_where_a_pump_would(child_environ):
    seen, log = told(child_environ, "harnessed")
    ends = ("", " async", " async child", " child")
    assert seen == {name: [name + end for end in ends] for name in ("acme", "globex", "public")}, (
        log
    )


@pytest.mark.not_on_pool("starts no worker")
def test_public_row_is_not_linked_with_the_job_about_a_tenants_row(child_environ):
    expected = {"acme": [False, False, [True]], "public": [True, True, [True]]}
    assert told(child_environ, "linking")[0] == expected


@pytest.mark.long
@pytest.mark.not_on_pool("starts no worker")
def test_subject_that_names_a_row_in_several_tenants_selects_no_jobs(child_environ):
    seen, log = told(child_environ, "erasing")
    assert (seen["waiting"], seen["left"]) == (3, ["public"]), log
    owners = "the public schema; backwave.carry.tenant=acme; backwave.carry.tenant=globex"
    assert [owners in each for each in seen["refusals"]] == [True] * 5, seen
    assert re.search(r"(?s)tenant=acme.*pass --number 1", seen["one tenant"])
    assert seen["list"]


@pytest.mark.not_on_pool("starts no worker")
def test_check_refuses_tables_of_jobs_in_each_tenant(child_environ):
    with pytest.raises(AssertionError, match=r"backwave\.E057"):
        manage(child_environ, "check", IS_TENANT_APP="1")


@pytest.mark.long
def test_superuser_of_a_tenant_reaches_no_route_and_no_panel(child_environ):
    seen, _log = told(child_environ, "browsing")
    assert seen.pop("routes") > 50
    assert seen == {
        "statuses": [404],
        "acme": {
            "pages": [404, 404],
            "panels": [False] * 3,
            "shared": [200] * 3,
            "owner": [False, False, 403],
        },
        "public": {
            "pages": [200, 200],
            "panels": [True] * 3,
            "shared": [200] * 3,
            "owner": [True, True, 200],
        },
    }


@pytest.mark.parametrize("recipe", ["none", "no tenant"])
@pytest.mark.not_on_pool("starts no worker")
def test_check_fails_if_jobs_carry_no_tenant(child_environ, recipe):
    with pytest.raises(AssertionError, match=r"backwave\.W021"):
        manage(child_environ, "check", RECIPE=recipe)


@pytest.mark.parametrize("recipe", ["by key", "by another name"])
@pytest.mark.not_on_pool("starts no worker")
def test_check_finds_the_tenant_under_any_name(child_environ, recipe):
    assert "backwave.W021" not in manage(child_environ, "check", RECIPE=recipe).stderr


def tried(environ, story):
    code = (
        "from tests.release.processes.tenants import access_paths, scenarios; "
        f"scenarios.run_scenario(access_paths.{story})"
    )
    return json.loads(manage(environ, "shell", "-c", code).stdout.splitlines()[-1])


@pytest.mark.not_on_pool("starts no worker")
def test_each_public_way_to_a_job_is_closed_to_another_tenant(child_environ):
    assert tried(child_environ, "reaching") == {"leaks": [], "blocked": [], "without a row": []}


@pytest.mark.not_on_pool("starts no worker")
def test_observer_reaches_only_the_jobs_of_the_observed_tenant(child_environ):
    assert tried(child_environ, "observing") == ["acme"]


@pytest.mark.long
@pytest.mark.not_on_pool("starts no worker")
def test_success_in_one_tenant_leaves_out_no_job_of_another(child_environ):
    assert tried(child_environ, "recovering") == [["globex"], ["globex"]]


def test_only_the_owners_of_tenant_apps_differ_by_schema(child_environ):
    seen, log = told(child_environ, "closing_owners")
    assert seen == {
        "names": ["acme/auth.user:1", "globex/auth.user:1", "tenants.tenant:1", "tenants.tenant:1"],
        "acme": [],
        "globex": ["for user", "for user child"],
        "found": 0,
    }, log
