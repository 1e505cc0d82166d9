"""Steps with the real responses and exceptions of Pydantic, httpx and openai."""

import gzip
import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pydantic
import pytest
from pydantic_core import PydanticCustomError

import backwave_django as backwave
from backwave_django.models import Checkpoint
from tests.release.durable_functions.conftest import ctx, last_error

TOOL_CALL = {"id": "1", "type": "function", "function": {"name": "refund", "arguments": "{}"}}
MESSAGE = {"role": "assistant", "content": '{"amount": 5}', "tool_calls": [TOOL_CALL]}


class Refund(pydantic.BaseModel):
    amount: int = pydantic.Field(gt=0)

    @pydantic.field_validator("amount")
    @classmethod
    def check(cls, amount):
        if amount == 13:
            raise ValueError("unlucky")
        if amount == 14:
            raise PydanticCustomError("too_high", "above {limit}", {"limit": 12})
        return amount


class Provider(BaseHTTPRequestHandler):
    """Like real providers, it leaves out a required field, and adds one of its own."""

    def do_POST(self):
        model = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["model"]
        if model == "hang up":
            return
        choice = {"index": 0, "finish_reason": model, "message": MESSAGE}
        body = {"id": "c1", "model": model, "choices": [choice], "provider": {"cost": 1e-7}}
        self.send_response(429 if model == "busy" else 200)
        headers = {"Content-Type": "application/json", "Content-Encoding": "gzip"}
        for name, value in (headers | {"Retry-After": "7", "X-Request-ID": "r1"}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(gzip.compress(json.dumps(body).encode()))


@pytest.fixture
def url(monkeypatch):
    monkeypatch.setenv("no_proxy", "*")
    with HTTPServer(("127.0.0.1", 0), Provider) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture
def completions(url):
    import openai  # noqa: PLC0415 - in the dev extra

    with openai.OpenAI(base_url=url, api_key="hunter2", max_retries=0) as client:
        yield client.chat.completions


@pytest.fixture
def allowed(settings):
    settings.BACKWAVE = {**settings.BACKWAVE, "VALUE_MODULES": ["openai", __name__]}


@pytest.fixture
def replay(start):
    """Return what a call returned or raised, and what the job got from it after an approval."""

    def replay(function, *args, **kwargs):
        seen, calls = [], []

        def body():
            try:
                seen.append(
                    ctx().remember("a", lambda: calls.append(1) or function(*args, **kwargs))
                )
            except Exception as error:
                seen.append(error)
                ctx().remember("ask again", int)
            ctx().wait_for("approval", timeout=60)

        handle = start(body)
        assert not Checkpoint.objects.filter(value__contains="hunter2").exists()
        handle.send("approval")
        assert handle.wait(1).state == "succeeded", last_error(handle)
        first, again = seen
        assert (type(again), str(again), calls) == (type(first), str(first), [1])
        return first, again

    return replay


@pytest.mark.usefixtures("allowed")
@pytest.mark.long
def test_completion_is_the_same_in_each_replay(replay, completions):
    first, again = replay(completions.create, model="eos", messages=[])
    assert (again, again.to_dict(), again._request_id) == (first, first.to_dict(), "r1")


@pytest.mark.usefixtures("allowed")
@pytest.mark.long
def test_parsed_completion_keeps_its_model(replay, completions):
    first, again = replay(completions.parse, model="stop", messages=[], response_format=Refund)
    assert (again, again.choices[0].message.parsed) == (first, Refund(amount=5))


@pytest.mark.usefixtures("allowed")
@pytest.mark.long
def test_exception_keeps_its_completion(replay, completions):
    first, again = replay(completions.parse, model="length", messages=[], response_format=Refund)
    assert again.completion == first.completion


@pytest.mark.long
def test_error_spells_out_the_setting(start, completions):
    handle = start(lambda: ctx().remember("a", completions.create, model="stop", messages=[]))
    assert 'set BACKWAVE["VALUE_MODULES"] = ["openai"]' in last_error(handle)


@pytest.mark.parametrize(
    "text", ["{", "{}", "[]", *(f'{{"amount": {n}}}' for n in (0, 13, 14, []))]
)
def test_handled_validation_error_is_replayed(replay, text):
    first, again = replay(Refund.model_validate_json, text)
    assert again.json() == first.json()


@pytest.mark.long
def test_validation_error_with_many_unstorable_inputs_keeps_its_messages(start, caplog):
    seen = []

    def body():
        validate = pydantic.TypeAdapter(list[Refund]).validate_python
        with pytest.raises(pydantic.ValidationError) as raised:
            ctx().remember("a", validate, [object(), {"amount": 0}, {"amount": "\0"}] * 500)
        seen.append(
            raised.value.errors(include_input=False, include_context=False, include_url=False)
        )
        ctx().snooze("nap", 1)

    assert start(body).wait(9).state == "succeeded"
    assert seen[0] == seen[1]
    assert "the input of some errors" in caplog.text


@pytest.mark.long
def test_status_error_of_openai_keeps_its_response(replay, completions):
    first, again = replay(completions.create, model="busy", messages=[])
    assert (again.status_code, again.body) == (429, first.body)
    assert again.response.headers["retry-after"] == "7"


@pytest.mark.long
def test_connection_error_of_openai_keeps_its_request(replay, completions):
    first, again = replay(completions.create, model="hang up", messages=[])
    assert again.request.url == again.__cause__.request.url == first.request.url


def test_httpx_errors_keep_their_response_but_a_response_is_no_result(replay, start, url):
    import httpx  # noqa: PLC0415 - in the dev extra

    def post():
        return httpx.post(url, json={"model": "busy"})

    first, again = replay(lambda: post().raise_for_status())
    assert (again.response.status_code, again.response.json()) == (429, first.response.json())
    assert "such as response.json()" in last_error(start(lambda: ctx().remember("a", post)))


def test_exception_that_cannot_be_replayed_is_reported_when_it_is_stored(start, caplog):
    class Odd(Exception):
        def __new__(cls, *, code):
            return super().__new__(cls, code)

        def __init__(self, *, code):
            super().__init__(code)

    def fail():
        raise Odd(code=1)

    def body():
        with pytest.raises(Odd):
            ctx().remember("tool", fail)
        ctx().wait_for("approval", timeout=60)

    start(body)
    assert "step 'tool' raised Odd, which cannot be rebuilt" in caplog.text


@pytest.mark.parametrize("then", ["return", "wait", "raise"])
@pytest.mark.parametrize("signal", [backwave.Snooze, backwave.RetryAfter, backwave.GiveUp])
def test_swallowed_signal_is_named(start, caplog, signal, then):
    def tool():
        raise signal("60")

    def body():
        try:
            ctx().remember("tool", tool)
        except Exception:
            if then == "raise":
                raise
        if then == "wait":
            ctx().snooze("nap", 60)

    start(body)
    warning = f"step 'tool' raised {signal.__name__}, but the job caught it"
    assert caplog.text.count(warning) == (then != "raise")
