"""The secrets inside a string, as a job's page shows them."""

import json
import re
import traceback
from urllib.parse import quote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from backwave_django.jobs.masking.text import mask_traceback
from backwave_django.jobs.masking.values import build_masked_json_regex
from backwave_django.jobs.payload.codec import encode
from backwave_django.monitor.redaction import render_masked_values


def show(text):
    return json.loads(render_masked_values(encode(text, where="it"), is_whole=True))


def is_read_by_every_search(text):
    return re.search(build_masked_json_regex(), encode(text, where="it"), re.I) is not None


#: Each secret is between « and ».
MASKED = [
    "https://«ghp_16C7e42F»@github.com/acme/shop.git",
    "https://«ghp_16C7e42F:x-oauth-basic»@github.com",
    "https://«sk_live_4eC39:»@api.example/v1",
    "git+https://«ghp_16C7e42F»@github.com/acme/shop.git@v1",
    "nats://«s3cr3t»@broker:4222",
    f"postgres://«{'u' * 300}:hunter2»@db/shop",
    f"postgres://«shop:a/{'p' * 300}»@db/shop",
    "postgres://«shop:hunter2»@[::1]:5432/shop",
    "mongodb://«shop:hunter2»@one:27017,two:27017/shop?appName=ann@x",
    "redis://one.example:6379/0,redis://«:hunter2»@two.example/0",
    *(
        f"postgres://«shop:{password}»@db/shop"
        for password in (
            *("a b", "a/b", "a#b", "a?b=c", "a@b", "a@b/c", "a[b", 'a"b', "a'b", "/a", "a://b"),
            *("12/ab", "12#ab", "12?ab", "99999/a/b", "12,ab", "a b c", "12 ab", "a@b.c/d"),
        )
    ),
    "https://«shop:a/b»@api.example",
    "postgres:/«shop:hunter2»@db",
    "postgres//«shop:hunter2»@db",
    "//«shop:hunter2»@db",
    "«shop:hunter2»@db:5432/shop",
    "«shop:hunter2»@tcp(db:3306)/shop",
    "jdbc:oracle:thin:«scott/tiger»@db:1521/shop",
    "cannot reach 'amqp://«guest:guest»@broker', tell ann@example.com",
    "host=db password=«hunter2» dbname=shop",
    "host=db password = «hunter2» dbname=shop",
    "host=db password='«two \\' words»' dbname=shop",
    "host=db password=«two\\ words» dbname=shop",
    "host=db password=«a;b&c#d» dbname=shop",
    "host=db password=«(a)b» dbname=shop",
    "Server=db;User Id=sa;Password=«two words»;Database=shop",
    "Password=«two words»;Server=db",
    'Server=db; Password="«a;""b»"; Database=shop',
    "Driver={ODBC Driver 18};PWD=«{a;}}b}»;UID=sa",
    "AccountName=shop;AccountKey=«a+b/c==»;EndpointSuffix=example",
    "jdbc:sqlserver://db:1433;user=sa;password=«hunter2»",
    "cache:6379,password=«hunter2»,ssl=True",
    "PGPASSWORD=«hunter2» psql --password=«hunter2» shop",
    "password=«hunter2»&user=ann",
    "https://a.example/?user[password]=«hunter2»&user[name]=ann",
    "https://a.example/?user%5Bpassword%5D=«hunter2»&page=1",
    "https://a.example/?auth.token=«hunter2»",
    "https://a.example/#access_token=«hunter2»&state=1",
    f"https://a.example/?next=«{quote('https://b.example/?token=hunter2', safe='')}»&page=1",
    '{"password" : "«hunter2»", "user": "ann"}',
    '{\n  "password"\n:\t"«a\\"b»"\n}',
    '{"pass\\u0077ord": "«hunter2»"}',
    '{"X Api Key": "«hunter2»"}',
    '[["Accept", "*/*"], ["Authorization", "«Bearer hunter2»"]]',
    '{"url": "redis://«:hunter2»@cache", "to": "ann@example.com"}',
    json.dumps(
        {"body": json.dumps({"token": "«hunter2»"}, ensure_ascii=False)}, ensure_ascii=False
    ),
    'HTTP 401: {"token": "«hunter2»"} from the server',
    '{"user": "ann", "token": "«cut of»',
    "{'user': 'ann', 'password': '«hunter2»'}",
    "Login(user='ann', password='«hunter2»')",
]


@pytest.mark.parametrize("template", MASKED, ids=lambda template: template[:70])
def test_only_the_secret_in_a_string_is_masked(template):
    text = re.sub("[«»]", "", template)
    assert show(text) == re.sub("«.*?»", "********", template)
    assert is_read_by_every_search(text)


@pytest.mark.parametrize("value", ['{"a": "}", "b": ["hunter2"]}', '["hunter2"]', "1234"])
def test_any_json_value_under_a_secret_name_is_masked(value):
    shown = show(f'{{"credentials": {value}, "user": "ann"}}')
    assert json.loads(shown) == {"credentials": "********", "user": "ann"}


@pytest.mark.parametrize(
    "text",
    [
        "redis://host:6379/0/ann@x",
        "amqp://broker:5672/ann@example.com",
        "ftp://files:2121/home/ann@example.com/report.csv",
        "wss://chat.example:8443/ann@example.com/inbox",
        "http://web:8000/@ann/posts",
        "https://registry.example/@acme/shop",
        "file:///home/ann@example.com/a",
        "see http://localhost:8000, or ask ann@example.com",
        "see http://web:8000 or ask ann@example.com",
        "redis://cache:6379 is down, tell ann@example.com",
        '{"url":"http://web:8000","to":"ann@example.com"}',
        "mailto:ann@example.com",
        "git@github.com:acme/shop.git",
        "python:3.13@sha256:0a1b2c",
        "host=db password= dbname=shop",
        "https://a.example/?token=&author=ann",
        'relation "auth_user": permission denied',
        "KeyError: 'token'",
        "if token == other",
    ],
)
def test_a_string_without_a_secret_is_shown_as_it_is(text):
    assert show(text) == text


@given(st.lists(st.sampled_from([*"\"'\\/:@=?&;,[]{}% \na1.", "://", "key", "u00"])).map("".join))
def test_every_search_reads_each_string_that_has_a_mask(text):
    assert show(text) == text or is_read_by_every_search(text)


@pytest.mark.parametrize(
    "unit",
    [
        "a",
        " ",
        "a://",
        " a:b",
        "a:/a:",
        "a=//",
        '"',
        ',"\\',
        "[",
        "a=",
        "a=%25",
        "key=",
        "key={'}' ",
        ",'",
    ],
)
def test_the_longest_string_of_any_shape_can_be_masked(unit):
    assert show("?token=hunter2 " + unit * (100_000 // len(unit)) + "@").startswith("?token=*")


def test_the_messages_inside_an_exception_group_are_masked():
    value = "hunter2"

    def catch(error):
        with pytest.raises(type(error)):
            raise error  # token=stays
        return error

    inner = ExceptionGroup(f"token={value}", [catch(KeyError(1)), OSError(f"secret={value}")])
    errors = [catch(ValueError(f"refused:\n    password={value}")), catch(inner)]
    text = "".join(traceback.format_exception(catch(ExceptionGroup("calls", errors))))

    assert mask_traceback(text) == text.replace(value, "********")


@pytest.mark.parametrize("is_in_group", [False, True])
@pytest.mark.parametrize(
    "error",
    [
        OSError('Import failed:\nFile "a.csv" was refused\n  at https://shop.test/?token=hunter2'),
        OSError('Import failed:\n  File "https://maria:hunter2@shop.test/a.csv" is missing'),
        # As from ``ast.literal_eval``, whose text is data.
        SyntaxError("'{' was never closed", ("<unknown>", 1, 1, "{'password': 'hunter2',")),
    ],
)
def test_a_message_that_names_a_file_does_not_pass_for_a_frame(error, is_in_group):
    raised = ExceptionGroup("calls", [error]) if is_in_group else error
    assert "hunter2" not in mask_traceback("".join(traceback.format_exception(raised)))
