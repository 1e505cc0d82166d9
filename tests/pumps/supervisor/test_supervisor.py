import os
import subprocess

import pytest

from backwave_django.pumps.identity import get_process_identity, is_process_dead, memory_bytes
from backwave_django.pumps.supervisor.supervisor import MAX_DEATHS, ProcessSlot


def test_dead_child_restarts_immediately_and_then_with_backoff():
    place = ProcessSlot(1)
    waits = []
    for _ in range(MAX_DEATHS - 1):
        assert not place.should_give_up_after_death(at=100.0)
        waits.append(place.start_at)
    assert waits == [100, 101, 102, 104]
    assert place.should_give_up_after_death(at=101.0)


def test_deaths_of_more_than_a_minute_ago_are_forgotten():
    place = ProcessSlot(1)
    assert not any(place.should_give_up_after_death(at=at) for at in range(0, 1_000, 20))


def test_children_that_cannot_start_end_the_command_however_slowly_they_fail():
    place = ProcessSlot(1)
    starts = [*[False] * (MAX_DEATHS - 1), True, *[False] * MAX_DEATHS]
    ends = [
        place.should_give_up_after_death(at=100.0 * n, had_started=each)
        for n, each in enumerate(starts)
    ]
    assert ends == [*[False] * (len(starts) - 1), True]


@pytest.mark.platform("linux")
def test_a_process_is_gone_once_it_has_ended_even_before_it_is_reaped():
    assert not is_process_dead(os.getppid())
    child = subprocess.Popen(["true"])  # noqa: S607 - found on PATH
    os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
    assert is_process_dead(child.pid)
    child.wait()
    assert is_process_dead(child.pid)


@pytest.mark.platform("linux")
def test_a_process_whose_name_is_cut_inside_a_character_is_alive(tmp_path):
    program = tmp_path / ("é" * 8)  # The kernel keeps 15 bytes.
    program.symlink_to("/bin/sh")
    with subprocess.Popen([program], stdin=subprocess.PIPE) as child:
        assert not is_process_dead(child.pid)


@pytest.mark.platform("posix")
def test_own_pid_counts_as_an_earlier_process():
    assert is_process_dead(os.getpid())


def test_this_process_returns_its_identity():
    identity = get_process_identity()
    assert identity.pid == os.getpid()
    assert identity.node.endswith(f":{os.getpid()}")


@pytest.mark.platform("linux")
def test_this_process_knows_its_size():
    assert memory_bytes() > 1_000_000
