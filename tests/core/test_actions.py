import pickle
from uuid import UUID

from backwave_django.core.actions import (
    MAY_BE_DONE,
    OVERLAPS,
    ActionAnswer,
    ActionResult,
    count_reasons,
    join_details,
    list_warnings,
)

PICKLED_BY_1_6 = bytes.fromhex(
    "8004957f000000000000008c1c6261636b776176655f646a616e676f2e636f72652e616374696f6e73948c0c4163"
    "74696f6e416e737765729493942981945d94288c0475756964948c04555549449493942981947d948c03696e7494"
    "4b01736268008c0c416374696f6e526573756c749493948c04676f6e6594859452944e8c0094292929294e65622e"
)


def test_no_warning_of_a_requeue_hides_another():
    detail = join_details(OVERLAPS, "", MAY_BE_DONE)
    assert detail == f"{OVERLAPS}; {MAY_BE_DONE}"
    assert list_warnings(detail) == [OVERLAPS, MAY_BE_DONE]


def test_pickle_of_an_earlier_release_loads():
    answer = pickle.loads(PICKLED_BY_1_6)  # noqa: S301 - our own
    assert answer == ActionAnswer(job_id=UUID(int=1), result=ActionResult.GONE, state=None)
    assert answer.accepted is False


def test_reasons_that_differ_only_in_their_ids_are_counted_together():
    holders = [f"job {UUID(int=number)} holds its key" for number in range(3)]
    copy = f"restarted as {UUID(int=9)}"
    assert list(count_reasons([copy, *holders, copy]).items()) == [
        ("job … holds its key", 3),
        (copy, 2),
    ]
