"""Each setting of Celery works, changes nothing on ``backwave://``, or is named by a check."""

import re
from fnmatch import fnmatchcase

import pytest
from celery.app.defaults import DEFAULTS, NAMESPACES
from celery.utils import sysinfo
from django.core import checks

from backwave_django.celery_broker import checks as ours
from backwave_django.celery_broker.worker import get_prefork_settings
from tests.release.docs.pages import Guide

pytestmark = pytest.mark.django_db


def names(**by_namespace):
    return {f"{space}_{each}" for space, text in by_namespace.items() for each in text.split()}


#: Celery's own publisher, tracer, request or result backend reads these, or pumps do.
WORK = {"accept_content", "enable_utc", "imports", "include", "timezone"} | names(
    beat="schedule scheduler",
    broker="url write_url host transport_options",
    result="""accept_content backend cache_max compression expires failure_expires extended
        serializer backend_transport_options chord_retry_interval chord_join_timeout""",
    security="certificate cert_store key key_password digest",
    task="""acks_late acks_on_failure_or_timeout acks_on_failure acks_on_timeout always_eager
        annotations compression create_missing_queues create_missing_queue_exchange_type
        inherit_parent_priority default_queue default_exchange default_exchange_type
        default_routing_key default_rate_limit default_priority eager_propagates ignore_result
        store_eager_result queues queue_max_priority reject_on_worker_lost retry_on_worker_lost
        remote_tracebacks repr_maxlevels routes serializer soft_time_limit time_limit
        store_errors_even_if_ignored track_started allow_error_cb_on_chord_header""",
    worker="deduplicate_successful_tasks disable_rate_limits",
)
WORK_WITH_PREFORK = names(
    worker="""concurrency max_tasks_per_child max_memory_per_child redirect_stdouts
        redirect_stdouts_level"""
)
#: These tune a connection, a file or a logger that pumps do not have or touch.
WITHOUT_EFFECT = names(
    beat="max_loop_interval schedule_filename sync_every",
    broker="""connection_timeout connection_retry connection_retry_on_startup
        connection_max_retries channel_error_retry failover_strategy heartbeat heartbeat_checkrate
        login_method native_delayed_delivery_queue_type pool_limit pool_acquire_timeout use_ssl
        port user password vhost""",
    control="queue_ttl queue_expires queue_exclusive queue_durable exchange",
    event="queue_expires queue_ttl queue_prefix queue_exclusive queue_durable serializer exchange",
    result="""exchange exchange_type persistent backend_max_sleep_between_retries_ms
        backend_max_retries backend_base_sleep_between_retries_ms backend_always_retry""",
    task="""create_missing_queue_type default_delivery_mode default_queue_type publish_retry
        publish_retry_policy""",
    worker="hijack_root_logger",
)
#: Only the result backend of that name reads the settings in these namespaces.
BACKENDS = """arangodb azureblockblob cache cassandra cosmosdbsql couchbase database elasticsearch
    gcs mongodb redis s3"""
OF_BACKENDS = {f"{space}_{each}" for space in BACKENDS.split() for each in NAMESPACES[space]}
REFUSED = {"task_protocol"}
IGNORED = names(
    beat="enable_remote_control remote_control_max_tick_age cron_starting_deadline",
    broker="read_url transport",
    result="chord_expires",
    task="send_sent_event",
    worker="""agent autoscaler cancel_long_running_tasks_on_connection_loss soft_shutdown_timeout
        enable_soft_shutdown_on_idle consumer direct enable_remote_control log_color log_datefmt
        log_format lost_wait pool pool_putlocks pool_restarts pool_start_method proc_alive_timeout
        prefetch_multiplier eta_task_limit enable_prefetch_count_reduction disable_prefetch
        send_task_events state_db task_log_datefmt task_log_format timer timer_precision
        detect_quorum_queues""",
)


def warned_of():
    found = [each.msg for each in checks.run_checks(tags=["backwave"]) if each.id.endswith("W041")]
    return {name for text in found for name in text.partition(": ")[2][:-1].split(", ")}


def test_each_setting_of_celery_is_classified_once():
    kinds = (WORK, WORK_WITH_PREFORK, WITHOUT_EFFECT, OF_BACKENDS, REFUSED, IGNORED)
    assert [name for name in DEFAULTS if sum(name in kind for kind in kinds) != 1] == []


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_the_check_names_exactly_the_ignored_settings(conf, pool):
    warned_of()  # The tasks are declared with their real settings.
    changed = (IGNORED | WORK_WITH_PREFORK | WITHOUT_EFFECT | OF_BACKENDS) & DEFAULTS.keys()
    conf.update(dict.fromkeys(changed, 77), broker_transport_options={"pool": pool})
    assert warned_of() == changed & (IGNORED if pool == "prefork" else IGNORED | WORK_WITH_PREFORK)


def test_the_guide_has_a_replacement_for_all_that_the_check_names():
    section = Guide("../reference/celery-bridge.md").text.partition("## Replace the Celery")[2]
    cells = re.findall(r"(?m)^\| (.*?) \|", section.partition("\n## ")[0])
    listed = re.findall(r"`(.*?)`", " ".join(cells))
    named = {*IGNORED, *WORK_WITH_PREFORK, *ours._UNSENT_SIGNALS, *ours._PREFORK_ONLY_SIGNALS}
    named |= {"global_keyprefix", "beat_init", "start()", "Strategy", "retry_on"}
    assert {name for name in named if not any(fnmatchcase(name, each) for each in listed)} == set()


@pytest.mark.parametrize("value", ["auto", " AUTO "])
def test_automatic_concurrency_is_the_number_that_celery_chooses(app, conf, monkeypatch, value):
    monkeypatch.setattr(sysinfo, "available_cpu_count", lambda: 64)
    monkeypatch.setattr(sysinfo, "cgroup_cpu_quota", lambda: 4.5)
    conf.update(worker_concurrency=value, broker_transport_options={"pool": "prefork"})
    assert get_prefork_settings(app).processes == 5
