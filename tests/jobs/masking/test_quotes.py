"""A job's secrets in text that repeats them."""

import sys
from base64 import b64encode

import pytest

from backwave_django.jobs.masking.quotes import JobSecrets
from backwave_django.jobs.payload.codec import encode, encode_call
from backwave_django.monitor.redaction import render_masked_values
from tests.support.pumps.attempts import temporary_job_type

MASK = "********"


def secrets_of(wire_name="any", **arguments):
    return JobSecrets(wire_name, encode_call([], arguments))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *((name, "letmein") for name in ("password", "db_pass", "api_key", "auth", "tokens")),
        ("otp", 471108),
        ("key", "hunter2"),
        ("key", "AKIAIOSFODNNEXAMPLE"),
        ("key", "wJalrXUtnFEMI/KMDENG/bPxRfiCY"),
        ("key", "01234567-89ab-cdef-0123-456789abcdef"),
        ("key", "A1B2C-3D4E5-F6G7H"),
        ("recovery_key", "ABCD-EFGH-JKLM-NPQR"),
        ("activation_key", "4821-9921-3310"),
        ("app_key", "abcd efgh ijkl mnop"),
        ("stripe_key", "sk_live_4eC39Hq"),
        ("signature", "eyJhbGci.eyJzdWIi.SflKxwRJSMeKKF2Q"),
    ],
)
def test_a_password_or_a_generated_value_is_masked_without_its_name(name, value):
    assert secrets_of(**{name: value}).mask(f"refused {value}!") == f"refused {MASK}!"


@pytest.mark.parametrize("key", ["reports/Q1, final+v2.csv", "exports/2024-05-01T10:00:00.json"])
def test_a_file_name_with_punctuation_stays_readable(key):
    assert secrets_of(key=key).mask(f"no {key}") == f"no {key}"


@pytest.mark.parametrize(
    ("step", "result", "secret"),
    [
        ("sign up", {"password": "Summer-2024"}, "Summer-2024"),
        ("reset password", {"password": "Summer-2024", "state": "refused"}, "Summer-2024"),
        ("log in", {"key": "9944b09199c62bcf", "token_type": "refused"}, "9944b09199c62bcf"),
        ("otp", "483920", "483920"),
    ],
)
def test_the_result_of_a_step_is_masked_like_an_argument(step, result, secret):
    secrets = secrets_of()
    secrets.add_step_result(step, encode(result, where="it"))
    assert secrets.mask(f"refused {secret}") == f"refused {MASK}"


@pytest.mark.parametrize("others", [0, 100])
@pytest.mark.parametrize("secret", ["hunter", "hünter+2 ?>"])
def test_a_secret_is_masked_at_any_position_in_base64(secret, others):
    secrets = secrets_of(passwords=[secret, *(f"other-{n}" for n in range(others))])
    for user in ("", "a", "ab"):
        for indent in range(4):
            masked = secrets.mask(" " * indent + b64encode(f"{user}{secret}".encode()).decode())
            assert masked.rstrip("=")[indent + len(user) :] == MASK


def test_an_integer_that_is_too_long_to_print_does_no_harm():
    secrets = secrets_of(numbers=[10**5000, {"token": "hunter2"}], key=10**5000)
    assert secrets.mask("no hunter2") == f"no {MASK}"


def test_secrets_of_arguments_stay_masked_when_a_step_adds_a_longer_one():
    secrets = secrets_of(tokens=[f"device{n:03}" for n in range(100)])
    secrets.add_step_result("token", '"0123456789abcdef"')
    assert secrets.mask("device042, 0123456789abcdef") == f"{MASK}, {MASK}"


def count_calls(function, *args):
    calls = []
    sys.setprofile(lambda *_: calls.append(None))
    try:
        function(*args)
    finally:
        sys.setprofile(None)
    return len(calls)


def show_a_row_for_each(tokens):
    output = encode([{"sent": f"to {token}"} for token in tokens], where="it")
    shown = render_masked_values(
        output, is_whole=True, mask_string=secrets_of(device_tokens=tokens).mask
    )
    assert shown.count(f'"to {MASK}"') == len(tokens)


def store_a_line_for_each(tokens):
    def notify(devices) -> None:
        """Has a list of secrets."""

    with temporary_job_type(notify, secret=["devices"]) as job_type:
        secrets = secrets_of(job_type.wire_name, devices=tokens)
        lines = {secrets.mask_for_storage(f"to {token}", max_chars=99) for token in tokens}
    assert lines == {f"to {MASK}"}


@pytest.mark.parametrize("template", ["PushToken[{:024x}]", "{:04}"])
@pytest.mark.parametrize("mask", [show_a_row_for_each, store_a_line_for_each])
def test_the_work_grows_in_proportion_to_the_number_of_secrets(mask, template):
    few, many = ([template.format(n) for n in range(count)] for count in (100, 500))
    assert count_calls(mask, many) < 6 * count_calls(mask, few)
