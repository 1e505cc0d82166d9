"""Which part of its log an attempt keeps."""

import json
import logging
import re
from base64 import b64encode
from urllib.parse import quote

import pytest

import backwave_django as backwave
from backwave_django.celery_broker import interrupts
from backwave_django.jobs.masking.spellings import KnownSecrets
from backwave_django.pumps.joblog import MAX_LOG_CHARS, install_job_log_capture
from tests.support.pumps.attempts import AttemptHarness, call_on_new_thread, temporary_job_type

logger = logging.getLogger(__name__)

API_KEY = "sk_live_4eC39HqLyjWDarjt"


def log_of(function, *args, **options):
    install_job_log_capture()
    with temporary_job_type(function, **options) as job_type:
        return call_on_new_thread(lambda: AttemptHarness().run(job_type, *args)).log


def messages(log):
    return [line.partition(": ")[2] for line in log.splitlines()]


@pytest.mark.parametrize(("count", "width"), [(600, 1), (30, 900), (5_000, 200)])
def test_long_log_keeps_its_start_and_its_end(count, width):
    def job():
        for number in range(count):
            logger.warning("%s row %d", "x" * width, number)

    log = log_of(job)
    start, missing, end = re.split(r"\.\.\. ([\d,]+) more lines \.\.\.", log)
    first, last = ([int(each) for each in re.findall(r"row (\d+)", part)] for part in (start, end))
    assert (first[0], last[-1]) == (0, count - 1)
    assert int(missing.replace(",", "")) == last[0] - first[-1] - 1 == count - len(first + last)
    assert len(log) <= MAX_LOG_CHARS


def test_logged_exception_is_kept_without_its_secret():
    def job(card):
        try:
            int(card)
        except ValueError:
            logger.exception("row 7")

    log = log_of(job, "hunter2-hunter2", secret=["card"])
    assert "row 7\nValueError: invalid literal" in log
    assert "hunter2" not in log


@pytest.mark.parametrize(
    ("writes", "expected"),
    [
        ([*(f"\r{n}%" for n in range(1_001)), "\n", "done\n"], ["1000%", "done"]),
        (["1%", "\r", "2%", "\r"], ["2%"]),
        (["start\n1%\r", "2%\r", "3%\r", "\n"], ["start", "3%"]),
        (["\x1b[2K\r1%", "\x1b[2K\r2%"], ["2%"]),
        (["\r1%", "\r  \r", "note", "\n", "\r2%"], ["note", "2%"]),
        (["start\n\r1%", "\r\x1b[K2%"], ["start", "2%"]),
        (["\router", *["\n", "\rinner", "\x1b[A"] * 9, "\n"], ["outer"]),
        # tqdm draws a bar one line down while another job has one too.
        (["\n", "\r1%", "\x1b[A", "\n", "\r2%", "\x1b[A"], ["2%"]),
        (["a\r\nb\r", "\n"], ["a", "b"]),
        (["\r1%", "\ra is done\n", "\r1%", "\rb is done\n"], ["a is done", "b is done"]),
    ],
)
def test_bar_that_redraws_itself_takes_one_line(writes, expected):
    def job():
        for text in writes:
            print(text, end="", file=backwave.current().stdout, flush=True)

    assert messages(log_of(job)) == expected


@pytest.mark.parametrize("flush", [False, True])
@pytest.mark.parametrize(
    ("writes", "expected"),
    [
        (["\ra is done\n", "\rb is done\n"], ["a is done", "b is done"]),
        (["bad SKU ", "AB-1\r", " (skipped)", "\n"], ["bad SKU AB-1", " (skipped)"]),
        (["bad SKU AB-1\r (skipped)\r\n"], ["bad SKU AB-1", " (skipped)"]),
        (["AB-1\rAB-2\rAB-3\n"], ["AB-1", "AB-2", "AB-3"]),
        (["SKUs: ", "AB-1\rAB-2\r", " (skipped)\r\n"], ["SKUs: AB-1", "AB-2", " (skipped)"]),
        (["1\t\r\n", "2\t\r\n"], ["1\t", "2\t"]),
    ],
)
def test_carriage_return_outside_a_bar_erases_nothing(writes, expected, flush):
    def job():
        for text in writes:
            print(text, end="", file=backwave.current().stdout, flush=flush)

    assert messages(log_of(job)) == expected


def test_bar_is_visible_while_it_runs():
    def run():
        harness = AttemptHarness()

        def job():
            backwave.current().stdout.writelines(["start\n", "\r1%", "\r2%"])
            return [messages(log) for _lease, log in harness.progress.take_logs()]

        with temporary_job_type(job) as job_type:
            return harness.run(job_type).output

    assert call_on_new_thread(run) == '[["start","2%"]]'


def redact(record):
    record.msg = re.sub(r"\S+@\S+", "<email>", record.getMessage())
    record.args = ()
    return "private" not in record.msg


def log_addresses():
    logger.info("wrote to %s", "ann@example.com")
    logger.warning("no reply from %s", "bob@example.com")
    logger.warning("a private line")
    print("cc", "eve@example.com", file=backwave.current().stdout)


def test_filter_of_a_logger_applies_to_its_stored_lines(monkeypatch):
    monkeypatch.setattr(logger, "filters", [redact])
    assert messages(log_of(log_addresses))[:-1] == ["wrote to <email>", "no reply from <email>"]


def test_filter_for_stored_logs_applies_to_all_lines_but_not_to_handlers(monkeypatch, caplog):
    monkeypatch.setattr(logging.getLogger("backwave.stored_logs"), "filters", [redact])
    stored = messages(log_of(log_addresses))
    assert stored == ["wrote to <email>", "no reply from <email>", "cc <email>"]
    assert "no reply from bob@example.com" in caplog.messages


@pytest.mark.parametrize("name", [__name__, "backwave.stored_logs"])
def test_broken_filter_withholds_a_line_that_only_the_attempt_gets(monkeypatch, name):
    def job():
        logger.info("wrote to ann@example.com")

    monkeypatch.setattr(logging.getLogger(name), "filters", [lambda record: record.request])
    assert messages(log_of(job)) == ["<withheld, because a filter raised AttributeError>"]


def test_flushed_lines_are_visible_beside_later_ones():
    def run():
        harness = AttemptHarness()

        def job():
            print("Synced 6\nSyncing 7...", end="", file=backwave.current().stdout, flush=True)
            logger.warning("slow")
            return [sorted(messages(log)) for _lease, log in harness.progress.take_logs()]

        with temporary_job_type(job) as job_type:
            return harness.run(job_type).output

    install_job_log_capture()
    assert call_on_new_thread(run) == '[["Synced 6","Syncing 7...","slow"]]'


def test_stream_of_an_ended_attempt_gives_heartbeats_nothing_to_store():
    def run():
        harness = AttemptHarness()
        streams = []

        def job():
            streams.append(backwave.current().stdout)
            streams[0].write("\r1%")

        with temporary_job_type(job) as job_type:
            harness.run(job_type)
        streams[0].close()  # as the garbage collector does
        return harness.progress.take_logs()

    assert call_on_new_thread(run) == ()


def test_filter_for_stored_logs_applies_to_a_logged_exception(monkeypatch):
    def job():
        logger.error("not sent", exc_info=ValueError("no mailbox ann@example.com"))

    monkeypatch.setattr(logging.getLogger("backwave.stored_logs"), "filters", [redact])
    assert log_of(job).endswith("not sent\nValueError: no mailbox <email>")


def test_flushed_line_comes_before_later_lines():
    def job():
        backwave.current().stdout.write("Synced 6\nSyncing 7")
        logger.warning("slow")
        backwave.current().stdout.write("... done\n")

    assert messages(log_of(job)) == ["Synced 6", "slow", "Syncing 7... done"]


def test_soft_time_limit_that_lands_in_our_code_reaches_the_task():
    class Slow:
        def __str__(self):
            raise interrupts.SoftTimeLimitExceeded

    def job():
        try:
            logger.info("%s", Slow())
        except interrupts.SoftTimeLimitExceeded:
            logger.warning("cleaning up")

    assert messages(log_of(job)) == ["cleaning up"]


@pytest.fixture
def searched(monkeypatch):
    """The lengths of the texts that are searched for secrets."""
    lengths = []
    mask = KnownSecrets.mask

    def count_and_mask(secrets, text):
        lengths.append(len(text) if secrets else 0)
        return mask(secrets, text)

    monkeypatch.setattr(KnownSecrets, "mask", count_and_mask)
    return lengths


def test_indented_json_is_not_masked_again_for_each_of_its_lines(searched):
    data = list(range(300))

    def job(api_key):
        json.dump(data, backwave.current().stdout, indent=2)

    assert json.loads("".join(messages(log_of(job, API_KEY)))) == data
    assert 0 < sum(searched) < 2 * len(json.dumps(data, indent=2))


@pytest.mark.parametrize("options", [{}, {"secret": ["api_key"]}], ids=["guessed", "declared"])
def test_line_is_not_masked_again_at_each_flush(searched, options):
    def job(api_key):
        for token in [*["token "] * 1_000, api_key]:
            print(token, end="", file=backwave.current().stdout, flush=True)

    assert log_of(job, API_KEY, **options).endswith("token ********")
    assert 0 < sum(searched) < 4 * 6_000


@pytest.mark.parametrize("width", [1, 3, 7])
@pytest.mark.parametrize("start", ["got ", "\rgot ", "." * 3_000 + "got "], ids=len)
@pytest.mark.parametrize(
    "secret",
    ["ABCDEFGHIJKLM", "ABCD", "AB CD+EF", "ABC\nDEFGHIJKLMNOPQ\nRS", "A-BCDEFA", "ABCDEFGH" * 150],
    ids=len,
)
@pytest.mark.parametrize("spell", [str, quote])
def test_flush_inside_a_secret_shows_no_part_of_it(secret, spell, start, width):
    shown = []

    def run():
        harness = AttemptHarness()

        def job(phrase):
            rest = f"{spell(phrase)}- and more"
            for text in [start, *(rest[at : at + width] for at in range(0, len(rest), width))]:
                print(text, end="", file=backwave.current().stdout, flush=True)
                shown.extend(log for _lease, log in harness.progress.take_logs())

        with temporary_job_type(job, secret=["phrase"]) as job_type:
            return harness.run(job_type, secret).log

    stored = call_on_new_thread(run)
    assert not re.search("[A-Z]", "".join([*shown, stored]).replace("INFO", ""))
    assert shown[-1].endswith("got ********- and more")
    assert stored.endswith("got ********- and more")


@pytest.mark.parametrize(
    ("text", "fails", "stored"),
    [("3 rows", True, "3 rows"), ("is sk_li", True, "is ********"), ("ask_li", False, "ask_li")],
)
def test_output_that_ends_like_the_start_of_a_secret(text, fails, stored):
    def job(key):
        print(text, end="", file=backwave.current().stdout, flush=True)
        assert not fails

    assert messages(log_of(job, API_KEY, secret=["key"])) == [stored]


@pytest.mark.parametrize(
    "signal",
    [backwave.Snooze(60), backwave.RetryAfter(60), backwave.GiveUp("no"), None],
    ids=["Snooze", "RetryAfter", "GiveUp", "refused output"],
)
def test_output_is_complete_if_the_job_ends_its_attempt_on_purpose(signal):
    def job(api_key):
        backwave.current().stdout.write("30 sec")
        if signal is not None:
            raise signal
        return object()

    assert messages(log_of(job, "secret_4eC39HqLyjWDarjt")) == ["30 sec"]


def live_log_of(pieces, secret):
    def run():
        harness = AttemptHarness()

        def job(phrase):
            for text in pieces:
                print(text, end="", file=backwave.current().stdout, flush=True)
            return harness.progress.take_logs()[0][1]

        with temporary_job_type(job, secret=["phrase"]) as job_type:
            return json.loads(harness.run(job_type, secret).output)

    return call_on_new_thread(run)


@pytest.mark.parametrize(
    "pieces",
    [
        b64encode("pä/ssword-12".encode()).decode().rstrip("="),
        quote("pä/ssword-12"),
        quote(quote("pä/ssword-12", safe="")),
        ["\x1b[31mpä/s\x1b[0msword-12"],
    ],
)
def test_encoded_secret_is_masked_once_all_of_it_is_flushed(pieces):
    log = live_log_of(["got ", *pieces, " ok"], "pä/ssword-12")
    assert messages(log) == ["got ******** ok"]


def test_long_flushed_line_shows_its_start_and_its_end():
    log = live_log_of(["START", " word" * 300, " END"], API_KEY)
    assert re.search("(?s)START.*characters cut.*END", log)


def test_record_that_is_handed_to_a_logger_reaches_its_handlers(caplog):
    def job():
        logger.info("only stored")
        logger.handle(logger.makeRecord(__name__, logging.INFO, "", 0, "handed over", (), None))

    assert messages(log_of(job)) == ["only stored", "handed over"]
    assert [each.msg for each in caplog.records if each.name == __name__] == ["handed over"]


def test_record_that_a_handler_forwards_to_another_logger_is_stored_once(monkeypatch):
    class Forwarder(logging.Handler):
        def emit(self, record):
            logging.getLogger("audit").handle(record)

    def job():
        logger.warning("refunded")
        logger.warning("refunded")

    monkeypatch.setattr(logger, "handlers", [Forwarder()])
    assert messages(log_of(job)) == ["refunded", "refunded"]


def test_large_write_leaves_its_last_line_open():
    def job():
        backwave.current().stdout.writelines([f"{'x' * 200}\n" * 600 + "total: ", "7\n"])

    assert messages(log_of(job))[-1] == "total: 7"


def test_soft_time_limit_that_lands_in_the_masking_loses_no_output(monkeypatch):
    def interrupt_once(*_):
        monkeypatch.undo()
        raise interrupts.SoftTimeLimitExceeded

    def job():
        monkeypatch.setattr(KnownSecrets, "mask", interrupt_once)
        with pytest.raises(interrupts.SoftTimeLimitExceeded):
            backwave.current().stdout.write("one\ntwo\n")

    assert messages(log_of(job) or "") == ["one", "two"]


def test_writing_the_output_of_a_program_that_captured_none_is_harmless():
    def job():
        logger.info("wrote %d", backwave.current().stdout.write(None))

    assert messages(log_of(job)) == ["wrote 0"]
