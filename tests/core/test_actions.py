from backwave_django.core.actions import MAY_BE_DONE, OVERLAPS, join_details, list_warnings


def test_no_warning_of_a_requeue_hides_another():
    detail = join_details(OVERLAPS, "", MAY_BE_DONE)
    assert detail == f"{OVERLAPS}; {MAY_BE_DONE}"
    assert list_warnings(detail) == [OVERLAPS, MAY_BE_DONE]
