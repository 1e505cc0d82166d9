"""The files that readers copy to deploy pumps fit the command, its probes and its settings."""

import re
import shlex
import subprocess
import venv
from configparser import ConfigParser

import pytest
import yaml

from backwave_django.core.groups import GroupSettings
from backwave_django.management.commands.runpumps import Command
from backwave_django.pumps.supervisor.probes import HealthProbes
from tests.support.paths import ROOT

FILES = ROOT / "docs" / "deployment"
DEFAULTS = GroupSettings()


def systemd():
    unit = ConfigParser(interpolation=None)
    unit.optionxform = str  # type: ignore[assignment,method-assign]
    unit.read(FILES / "backwave.service")
    service = unit["Service"]
    return shlex.split(service["ExecStart"]), int(service["TimeoutStopSec"])


def compose():
    pumps = yaml.safe_load((FILES / "compose.yaml").read_text())["services"]["pumps"]
    return shlex.split(pumps["command"]), int(pumps["stop_grace_period"].removesuffix("s"))


def kubernetes():
    deployment, _ = yaml.safe_load_all((FILES / "kubernetes.yaml").read_text())
    pod = deployment["spec"]["template"]["spec"]
    return pod["containers"][0]["command"], pod["terminationGracePeriodSeconds"]


@pytest.mark.parametrize("example", [systemd, compose, kubernetes])
def test_pumps_start_and_have_time_to_shut_down(example):
    command, grace_seconds = example()
    *_python, script, name = command[: command.index("manage.py") + 2]
    options = command[command.index(name) + 1 :]
    Command().create_parser(script, name).parse_args(options)
    assert name == "runpumps"
    assert grace_seconds > DEFAULTS.shutdown_timeout.total_seconds()


def test_probes_ask_for_paths_that_there_are():
    there = HealthProbes(pids=set, pumps=1).answer("/").text
    asked = {
        path
        for name in ("compose.yaml", "kubernetes.yaml")
        for path in re.findall(r"/\w+z\b", (FILES / name).read_text())
    }
    assert asked == {"/livez", "/readyz"}
    assert all(path in there for path in asked)


def test_each_probe_waits_for_a_busy_process():
    deployment, _ = yaml.safe_load_all((FILES / "kubernetes.yaml").read_text())
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    for kind in ("startup", "liveness", "readiness"):
        assert container[f"{kind}Probe"]["timeoutSeconds"] >= 10


def test_pods_are_scaled_by_their_slots():
    _, scaled = yaml.safe_load_all((FILES / "kubernetes.yaml").read_text())
    (trigger,) = scaled["spec"]["triggers"]
    assert int(trigger["metadata"]["threshold"]) == DEFAULTS.pool_size * DEFAULTS.pumps
    assert "backwave_slots_wanted{" in trigger["metadata"]["query"]
    assert trigger["metadata"]["ignoreNullValues"] == "false"


def test_systemd_spares_programs_of_jobs_and_restarts_after_any_exit():
    lines = (FILES / "backwave.service").read_text().splitlines()
    assert {"KillMode=mixed", "OOMPolicy=continue", "Restart=always"} <= set(lines)
    (watchdog,) = (line.partition("=")[2] for line in lines if line.startswith("WatchdogSec="))
    assert int(watchdog) > DEFAULTS.lease_duration.total_seconds()


def test_systemd_accepts_each_line_of_the_unit(need_program):
    command = [need_program("systemd-analyze"), "verify", FILES / "backwave.service"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert "backwave.service" not in done.stderr


@pytest.mark.platform("posix")
def test_systemd_worker_imports_from_its_own_release_after_the_link_has_moved(tmp_path):
    for release in ("old", "new"):
        venv.create(tmp_path / release / ".venv", symlinks=True)
        (packages,) = (tmp_path / release).glob(".venv/lib/*/site-packages")
        (packages / "library.py").write_text(f"print({release!r})")
    move = f"os.unlink('../current'); os.symlink({str(tmp_path / 'new')!r}, '../current')"
    (tmp_path / "old" / "manage.py").write_text(f"import os; {move}; import library")
    (tmp_path / "current").symlink_to(tmp_path / "old")
    assert subprocess.check_output(systemd()[0], cwd=tmp_path / "current", text=True) == "old\n"


def test_runpumps_is_not_process_1_of_a_container():
    deployment, _ = yaml.safe_load_all((FILES / "kubernetes.yaml").read_text())
    assert deployment["spec"]["template"]["spec"]["shareProcessNamespace"] is True
    assert yaml.safe_load((FILES / "compose.yaml").read_text())["services"]["pumps"]["init"] is True


def test_containers_come_back_after_a_reboot():
    services = yaml.safe_load((FILES / "compose.yaml").read_text())["services"]
    assert services.pop("migrate")["restart"] == "on-failure"
    assert {service["restart"] for service in services.values()} == {"unless-stopped"}
