"""A real Prometheus reads a real pump, and answers the dashboard and the alert rules."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest

import backwave_django as backwave
from backwave_django.monitor.stats.counts import count_jobs_by_state
from backwave_django.pumps.supervisor.probes import HealthProbes, serving_probes
from tests.support.paths import ROOT
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until
from tests.support.web_servers import free_port

FILES = ROOT / "docs" / "monitoring"


@backwave.job("prometheus.fails")
def fails() -> None:
    raise backwave.GiveUp("always")


@contextmanager
def prometheus(program: str, place: Path, *, target: int) -> Iterator[int]:
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(FILES / "alerts.yml")],
        "scrape_configs": [
            {"job_name": "a", "static_configs": [{"targets": [f"127.0.0.1:{target}"]}]}
        ],
    }
    (place / "config.yml").write_text(json.dumps(config))
    port = free_port()
    options = ["--config.file=config.yml", "--storage.tsdb.path=data"]
    command = [program, *options, f"--web.listen-address=127.0.0.1:{port}"]
    with subprocess.Popen(command, cwd=place, stderr=subprocess.DEVNULL) as server:
        try:
            yield port
        finally:
            server.kill()


def ask(port: int, query: str) -> list[float]:
    """Return the numbers that answer a query; none while the server starts."""
    asked = urlencode({"query": query.replace("$__rate_interval", "1m")})
    try:
        with urlopen(f"http://127.0.0.1:{port}/api/v1/query?{asked}", timeout=10) as answer:
            rows: list[Any] = json.load(answer)["data"]["result"]
    except HTTPError as error:
        error.close()
        return []
    except OSError:
        return []
    return [float(row["value"][1]) for row in rows if row["value"][1] != "NaN"]


def test_promtool_accepts_the_rules(need_program):
    subprocess.run([need_program("promtool"), "check", "rules", FILES / "alerts.yml"], check=True)


def test_health_panel_asks_only_for_the_present():
    panels = json.loads((FILES / "dashboard.json").read_text())["panels"]
    (target,) = next(each["targets"] for each in panels if each["title"] == "Worker group health")
    assert (target.get("instant"), target.get("range")) == (True, False)


def test_rules_see_the_first_failure_of_a_job_type(need_program, tmp_path):
    def series(name, values):
        return {"series": name.replace("}", ',job="a"}'), "values": values}

    attempts = 'backwave_attempts_total{type="%s",outcome="failed"}'
    moved = 'backwave_attempts_total{type="moved",outcome="failed",instance="%s"}'
    firing = 'count by (alertname, type) (ALERTS{alertstate="firing", alertname=~".*(Lost|Fail)"})'
    expected = ['{alertname="BackwaveWorkIsLost"}', '{alertname="BackwaveAttemptsFail",type="new"}']
    test = {
        "interval": "1m",
        "input_series": [
            series('backwave_healthy{instance="b"}', "1x100"),
            series(attempts % "old", "70x100"),
            series(moved % "old pod", "70x80 stale"),
            series(moved % "new pod", "_x81 70x19"),
            series(attempts % "new", "_x80 12x20"),
            series('backwave_alerts{code="failing"}', "_x80 1x20"),
        ],
        "promql_expr_test": [
            {"expr": firing, "eval_time": "10m", "exp_samples": []},
            {"expr": firing, "eval_time": "70m", "exp_samples": []},
            {
                "expr": firing,
                "eval_time": "90m",
                "exp_samples": [{"labels": labels, "value": 1} for labels in expected],
            },
        ],
    }
    file = tmp_path / "test.yml"
    file.write_text(json.dumps({"rule_files": [str(FILES / "alerts.yml")], "tests": [test]}))
    subprocess.run([need_program("promtool"), "test", "rules", file], check=True)


ATTEMPTS = 'backwave_attempts_total{job="a",type="pay",outcome="%s"}'
ALERTS = 'backwave_alerts{code="%s",severe="%s"}'
#: The values of some series from minute 20 on, and the rule that they fire.
RULE_CASES = {
    "third attempt succeeds": ({ATTEMPTS % "failed": "2x20", ATTEMPTS % "succeeded": "1x20"}, None),
    "one job keeps failing": ({ATTEMPTS % "failed": "3 3 4x4 5x15"}, None),
    "most succeed": ({ATTEMPTS % "failed": "0+5x20", ATTEMPTS % "succeeded": "0+50x20"}, None),
    "deploy": ({ATTEMPTS % "released": "50x20", ALERTS % ("unserved", "true"): "1 stale"}, None),
    "hold": ({ALERTS % ("held", "false"): "1x20"}, None),
    "all time out": ({ATTEMPTS % "timed_out": "0+5x20"}, "AttemptsFail"),
    "no success": ({ALERTS % ("no_success", "false"): "1x20"}, "NoSuccess"),
    "outage": ({ALERTS % ("outage", "false"): "1x20"}, "VendorOutage"),
    "undelivered": ({ALERTS % ("undelivered", "false"): "1x20"}, "AlertsUndelivered"),
    "stopped": ({ALERTS % ("stopped", "true"): "1x20"}, "Unhealthy"),
    "backlog": ({ALERTS % ("backlog", "false"): "1x20"}, "JobsWait"),
    "missed": ({ALERTS % ("missed", "false"): "1x20"}, "WorkIsLost"),
    "halted": ({'backwave_group_health{health="halted"}': "1x20"}, "GroupHalted"),
    "degraded": ({'backwave_group_health{health="degraded"}': "1x20"}, "GroupDegraded"),
    "no metrics": ({"backwave_jobs": "stale"}, "MetricsMissing"),
}


@pytest.mark.long
@pytest.mark.parametrize("case", RULE_CASES)
def test_each_rule_fires_for_its_cause_only(case, need_program, tmp_path):
    changes, rule = RULE_CASES[case]
    series = {'backwave_healthy{job="a"}': "1x40", "backwave_jobs": "0x40"}
    series |= {name: f"_x20 {values}" for name, values in changes.items()}
    fired = {
        "expr": 'max by (alertname) (max_over_time(ALERTS{alertstate="firing"}[40m]))',
        "eval_time": "40m",
        "exp_samples": [{"labels": f'{{alertname="Backwave{rule}"}}', "value": 1}] if rule else [],
    }
    inputs = [{"series": name, "values": values} for name, values in series.items()]
    test = {"interval": "1m", "input_series": inputs, "promql_expr_test": [fired]}
    file = tmp_path / "test.yml"
    file.write_text(json.dumps({"rule_files": [str(FILES / "alerts.yml")], "tests": [test]}))
    subprocess.run([need_program("promtool"), "test", "rules", file], check=True)


@pytest.mark.long
def test_each_panel_has_an_answer_and_failures_raise_an_alert(
    transactional_db, need_program, tmp_path
):
    panels = json.loads((FILES / "dashboard.json").read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel["targets"]]
    queries += [
        'ALERTS{alertname="BackwaveAttemptsFail", type="prometheus.fails"}',
        "backwave_notifications_per_second > 0",
        "0 < backwave_database_load <= 1",
    ]
    handles = []

    def answer_under_load(query: str) -> list[float]:
        handles.append(fails.enqueue())
        return ask(port, query)

    with (
        serving_probes(HealthProbes(pids=set, pumps=1), ("127.0.0.1", 0)) as target,
        prometheus(need_program("prometheus"), tmp_path, target=target) as port,
        RunningNode(HEARTBEAT_INTERVAL=0.5),
    ):
        for query in queries:
            answer = until(partial(answer_under_load, query), what=query)
            print(query, answer)  # noqa: T201 - shown with -s
        until(lambda: ask(port, "sum(backwave_attempts_total)") == [len(handles)])
        until(lambda: ask(port, 'backwave_jobs{state="dead_lettered"}') == [len(handles)])
    assert count_jobs_by_state()[backwave.JobState.DEAD_LETTERED].number == len(
        handles
    )  # the admin's
