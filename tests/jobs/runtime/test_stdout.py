"""``ctx.stdout``."""

import sys

import pytest
from cryptography.fernet import Fernet
from django.core.management import call_command

import backwave_django as backwave
from backwave_django.models import Outcome
from backwave_django.pumps.joblog import MAX_LOG_CHARS
from backwave_django.testing import Harness
from tests.support.pumps.attempts import call_on_new_thread


def read_lines():
    return [line.partition("stdout: ")[2] for line in Outcome.objects.get().log.splitlines()]


@backwave.job("stdout.write")
def write(texts, ctx=backwave.context()):
    ctx.stdout.writelines(texts)


@pytest.mark.django_db(transaction=True)
def test_worker_keeps_the_output_of_a_command_and_of_threads():
    @backwave.job("stdout.command")
    def command(ctx=backwave.context()):
        call_command("showmigrations", "sessions", force_color=True, stdout=ctx.stdout)
        call_on_new_thread(lambda: print("100 %s", end="", file=ctx.stdout))
        return ctx.stdout is sys.stdout

    handle = command.enqueue()
    call_command("runpumps", "--drain")
    assert read_lines() == ["sessions", " [X] 0001_initial", "100 %s"]
    assert handle.refresh().output is False


@pytest.mark.parametrize("secret", ["open sesame", "first half\nsecond half"])
def test_secret_is_masked_across_writes_and_lines(db, settings, secret):
    settings.BACKWAVE = {"SECRET_KEYS": [Fernet.generate_key().decode()]}

    @backwave.job("stdout.leak", secret=["phrase"])
    def leak(phrase, ctx=backwave.context()):
        print(phrase[:4], end="", flush=True, file=ctx.stdout)
        print(phrase[4:], file=ctx.stdout)
        raise backwave.GiveUp

    with Harness():
        leak.enqueue(secret).wait(1)
    assert read_lines() == ["********"]


def test_output_has_the_limits_of_the_log(db):
    with Harness():
        write.enqueue(["x" * 200_000, "a\n" * 600]).wait(1)
    log = Outcome.objects.get().log
    assert len(log) <= MAX_LOG_CHARS
    assert (log.count(" more lines ..."), log.endswith("stdout: a")) == (1, True)


def test_direct_call_writes_to_the_console(capsys):
    write(["hello"])
    assert capsys.readouterr().out == "hello"
