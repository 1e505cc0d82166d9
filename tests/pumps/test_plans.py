from dataclasses import replace
from datetime import timedelta

import pytest

from backwave_django import conf
from backwave_django.core.errors import ConfigurationError
from backwave_django.core.groups import PumpStopConditions
from backwave_django.jobs.declare.options import OPTIONS
from backwave_django.jobs.declare.registry import PreforkPoolSettings, registry
from backwave_django.jobs.ids import new_id
from backwave_django.pumps.plans import (
    adapt_plan_to_prefork,
    build_driver_config,
    import_job_type_and_update_config,
    plan_node,
)
from tests.release.option_pairs.options import OPTION_CASES

GROUPS = {
    "web": {"QUEUES": ["critical", "default"], "POOL_SIZE": 5, "PUMPS": 2},
    "bulk": {"QUEUES": {"imports": 6, "reports": 1}, "POOL_SIZE": 3},
}


@pytest.fixture
def config():
    found, _problems = conf.read({"GROUPS": GROUPS})
    assert found is not None
    return found


def test_a_node_runs_the_groups_in_the_order_given(config):
    plan = plan_node(config, groups=["bulk", "web"])
    assert [group.name for group in plan.groups] == ["bulk", "web"]
    assert plan.slots == 13


def test_queues_narrow_the_groups_and_drop_those_without_any(config):
    plan = plan_node(config, groups=["web", "bulk"], queues=["reports"])
    (group,) = plan.groups
    assert (group.name, group.weights) == ("bulk", {"reports": 1})


@pytest.mark.parametrize(
    ("groups", "queues", "said"),
    [
        (["nowhere"], None, 'BACKWAVE["GROUPS"] has: bulk, web.'),
        (["web", "web"], None, "You passed --group web twice."),
        (["web"], ["imports"], "Valid queues of web: critical, default."),
        (["web"], [], "--queues names no queue."),
    ],
)
def test_unknown_name_is_refused_with_the_valid_ones(config, groups, queues, said):
    with pytest.raises(ConfigurationError) as caught:
        plan_node(config, groups=groups, queues=queues)
    assert said in str(caught.value)


def test_a_driver_gets_the_settings_of_its_group(config):
    plan = plan_node(config, groups=["bulk"])
    pump_id = new_id()
    driver = build_driver_config(plan.groups[0], pump_id=pump_id, stop=plan.stop)
    assert (driver.name, driver.pump_id, driver.pool_size) == ("bulk", pump_id, 3)
    assert driver.weights == {"imports": 6, "reports": 1}
    assert driver.heartbeat_interval == timedelta(seconds=20)


@pytest.mark.parametrize("option", OPTIONS)
def test_newly_imported_type_renews_the_config_if_its_option_changes_it(
    config, monkeypatch, option
):
    monkeypatch.setattr(registry, "_by_name", {})
    monkeypatch.setattr(registry, "limited", set())
    group, row = config.group("web"), OPTION_CASES[option]
    before = build_driver_config(group, pump_id=new_id(), stop=PumpStopConditions())
    row.declare()
    after = build_driver_config(group, pump_id=before.pump_id, stop=PumpStopConditions())
    is_changed = replace(after, job_versions=before.job_versions) != before
    is_changed |= option == "retention"  # With a new config, the pump stores the type's periods.
    assert import_job_type_and_update_config(row.wire_name, before) == (
        after if is_changed else None
    )


@pytest.mark.parametrize(
    ("group", "has_max_time", "warnings"),
    [
        ({}, False, 0),
        ({}, True, 1),
        ({"SHUTDOWN_TIMEOUT": 30}, False, 1),
        ({"SHUTDOWN_TIMEOUT": 25}, True, 0),
    ],
)
def test_prefork_warns_if_it_would_outlast_a_stated_time(
    settings, caplog, group, has_max_time, warnings
):
    settings.BACKWAVE = {"GROUPS": {"default": group}}
    pool = PreforkPoolSettings(processes=2, max_jobs=None, max_memory=None)
    adapt_plan_to_prefork(
        plan_node(conf.get_config(), groups=["default"]), pool, has_max_time=has_max_time
    )
    assert caplog.text.count("waits for all running tasks") == warnings
