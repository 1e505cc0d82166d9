"""Jobs that use ``multiprocessing``."""

from tests.release.processes.faults.evidence import jobs


def run(runner, job):
    handle = job.enqueue()
    runner.runpumps()
    runner.until(lambda: handle.refresh().state in {"succeeded", "dead_lettered"})
    return handle


def test_process_that_has_just_been_forked_can_be_terminated(runner):
    assert run(runner, jobs.terminate_forks).state == "succeeded"


def test_records_of_other_processes_reach_the_handlers(runner):
    assert run(runner, jobs.collect_records).output == ["from a fork"]


def test_fork_can_log_and_print_while_its_parent_draws_a_bar(runner):
    assert run(runner, jobs.fork_while_drawing).output == 0
