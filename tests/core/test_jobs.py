import pickle

from backwave_django import JobState, Retry


def test_pickles_with_the_former_paths_still_load():
    for value in (JobState.SUCCEEDED, Retry(max_attempts=3)):
        former = pickle.dumps(value, protocol=0).replace(b".core.lifecycle.", b".core.jobs.")
        assert b".core.jobs." in former
        assert pickle.loads(former) == value  # noqa: S301 - made above
