import pickle

from backwave_django import JobState, Retry
from backwave_django.core.lifecycle.job import OBJECT_TAG, to_job_type_version, to_stored_version


def test_pickles_with_the_former_paths_still_load():
    for value in (JobState.SUCCEEDED, Retry(max_attempts=3)):
        former = pickle.dumps(value, protocol=0).replace(b".core.lifecycle.", b".core.jobs.")
        assert b".core.jobs." in former
        assert pickle.loads(former) == value  # noqa: S301 - made above


def test_typed_values_raise_the_stored_version_but_not_that_of_the_job_type():
    assert (to_stored_version(3, "{}"), to_stored_version(3, OBJECT_TAG)) == (3, 1_000_000_003)
    for version in (1, 2027_03_01, 1_800_000_000):
        assert to_job_type_version(to_stored_version(version, OBJECT_TAG)) == version
