import pytest

from tests.release.processes.app import jobs


@pytest.mark.parametrize(("verbosity", "levels"), [("0", []), ("2", ["DEBUG", "INFO"])])
def test_verbosity_sets_the_level_of_the_log(runner, verbosity, levels):
    handle = jobs.noop.enqueue()
    process = runner.runpumps("--drain", "-v", verbosity)
    assert (process.wait(), handle.refresh().state) == (0, "succeeded")
    assert [level for level in ("DEBUG", "INFO") if level in process.log] == levels
