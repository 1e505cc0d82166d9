"""What Anymail's backends make of each provider's answers, and what the job then does."""

import json

import pytest
import requests
from anymail.exceptions import AnymailAPIError
from cryptography.fernet import Fernet
from django.core import mail

from backwave_django.models import Job, Outcome
from tests.mail.conftest import send_through_jobs

A, B = "a@example.org", "b@example.org"
SUCCEEDS, GIVES_UP, RETRIES = "succeeded", "dead_lettered", "scheduled"


@pytest.fixture
def send(settings, monkeypatch, harness):
    """Run one attempt through a real backend, whose request gets this answer."""

    def run(name, status, body, **more):
        def answer(_session, **_request):
            response = requests.Response()
            response.status_code, response._content = status, json.dumps(body).encode()
            response.headers["Content-Type"] = "application/json"
            return response

        monkeypatch.setattr(requests.Session, "request", answer)
        keys = ("API_KEY", "API_TOKEN", "SECRET_KEY", "SERVER_TOKEN")
        settings.ANYMAIL = {f"{name.upper()}_{key}": "key" for key in keys} | more
        send_through_jobs(settings, f"anymail.backends.{name}.EmailBackend")
        mail.send_mail("Hello", "Text", "shop@example.org", [A, B])
        harness.run_until_idle()
        return Job.objects.get()

    return run


def sparkpost(accepted, rejected):
    counts = {"total_accepted_recipients": accepted, "total_rejected_recipients": rejected}
    return {"results": {"id": "1", **counts}}


@pytest.mark.parametrize(
    ("name", "status", "body", "state"),
    [
        ("postmark", 200, {"Message": "OK", "MessageID": "1", "To": f"{A}, {B}"}, SUCCEEDS),
        ("postmark", 422, {"ErrorCode": 300, "Message": f"Invalid 'To' address: '{A}'."}, GIVES_UP),
        ("postmark", 422, {"ErrorCode": 406, "Message": "Inactive."}, GIVES_UP),
        (
            "postmark",
            200,
            [{"Message": "OK", "MessageID": "1"}, {"ErrorCode": 1, "Message": ""}],
            GIVES_UP,
        ),
        ("postmark", 503, {}, RETRIES),
        ("mailjet", 400, {"Messages": [{"Status": "error"}]}, GIVES_UP),
        ("mailjet", 429, {"ErrorCode": "slow down"}, RETRIES),
        ("sparkpost", 200, sparkpost(0, 1), GIVES_UP),
        ("sparkpost", 200, sparkpost(1, 1), SUCCEEDS),
        ("mailersend", 202, {"bulk_email_id": "1"}, SUCCEEDS),
        ("mailersend", 202, {"warnings": [{"type": "NEW"}]}, GIVES_UP),
        ("mailgun", 200, {"id": "1", "message": "Taken"}, GIVES_UP),
        ("brevo", 201, {}, GIVES_UP),
        ("resend", 429, {}, RETRIES),
    ],
)
def test_mail_is_retried_only_if_that_may_help_and_sends_no_copy(send, name, status, body, state):
    assert send(name, status, body).state == state


@pytest.mark.parametrize("ignores", [False, True])
def test_answer_without_recipients_is_not_a_success(send, ignores):
    assert send("mandrill", 200, [], IGNORE_RECIPIENT_STATUS=ignores).state == GIVES_UP


@pytest.mark.parametrize(
    ("response", "state"),
    [
        ({"Error": {"Code": "MessageRejected"}}, GIVES_UP),
        ({"Error": {"Code": "BadRequestException"}}, GIVES_UP),
        ({"Error": {"Code": "MailFromDomainNotVerifiedException"}}, GIVES_UP),
        ({"Error": {"Code": "SendingPausedException"}}, RETRIES),
        ({"Error": {"Code": "LimitExceededException"}}, RETRIES),
        ({"BulkEmailEntryResults": [{"Status": "MESSAGE_REJECTED"}]}, GIVES_UP),
        ({"BulkEmailEntryResults": [{"Status": "ACCOUNT_THROTTLED"}]}, RETRIES),
        (None, RETRIES),
    ],
)
def test_errors_of_amazon_ses_are_told_apart_by_their_code(send, monkeypatch, response, state):
    def post(*_arguments):
        raise AnymailAPIError("refused", response=response)  # as the backend of SES does

    monkeypatch.setattr("anymail.backends.test.EmailBackend.post_to_esp", post)
    assert send("test", 0, None).state == state


@pytest.mark.parametrize(("status", "state"), [(400, GIVES_UP), (503, RETRIES)])
def test_with_keys_no_error_stores_an_address(send, settings, status, state):
    settings.BACKWAVE = {**settings.BACKWAVE, "SECRET_KEYS": [Fernet.generate_key()]}
    assert send("resend", status, {"message": f"{A} is blocked"}).state == state
    stored = str([*Job.objects.values(), *Outcome.objects.values()])
    assert "is blocked" in stored
    assert A not in stored
