"""A program written against 1.4: a job that is retried for a length of time.

``begin`` leaves it waiting for its first retry. ``check_results`` looks at it after an upgrade.
"""

import backwave_django as backwave
from keeper.jobs import HOUR, IS_RECORDING


@backwave.job(retry=backwave.Retry(initial=HOUR, maximum=HOUR, max_age="1 day"))
def deliver():
    if IS_RECORDING:
        raise ConnectionError("try again")
    return backwave.current().attempt


def begin():
    return {"delivering": deliver.enqueue()}


def check_results(outputs):
    assert outputs["delivering"] == 2
