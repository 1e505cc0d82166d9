from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import backwave_django as backwave
from backwave_django.testing import Harness
from testproject.shop.models import Order, Product
from tests.release.docs.pages import Guide, assert_shows

GUIDE = Guide("write/long-jobs.md")


@pytest.fixture
def jobs(project):
    def page(token):
        number = 1 if token == "first" else int(token)  # noqa: S105 - not a secret
        following = str(number + 1) if number < 3 else None
        return SimpleNamespace(next_page=following, products=[Product(sku=number, unit_price=1)])

    project.module("catalog", supplier=Mock(**{"products.side_effect": page}))
    project.run(GUIDE.block("def import_products"))
    project.run(GUIDE.block("def add_products"))
    return project.run(GUIDE.block("def fetch_products"))


def test_interrupted_import_writes_each_row_once(jobs, harness, settings, tmp_path, caplog):
    settings.MEDIA_ROOT = tmp_path
    rows = "".join(f"S{number},Thé,4.50\r\n" for number in range(600))
    (tmp_path / "products.csv").write_bytes(f"sku,name,unit_price\r\n{rows}".encode("utf-8-sig"))
    harness.stop_next(jobs.import_products)
    job = jobs.import_products.enqueue("products.csv").wait(1)
    assert (job.state, job.record.run, job.record.spent) == ("succeeded", 2, 0)
    assert Product.objects.filter(name="Thé").count() == 600
    assert_shows(GUIDE.block("import_products", "text"), caplog.text)


@pytest.fixture
def import_with(jobs, harness, settings, tmp_path):
    """Return a function that imports 600 products, with the given bytes as line 551."""
    harness.raises = False
    settings.MEDIA_ROOT = tmp_path

    def run(line):
        lines = [b"sku,name,unit_price", *(b"S%d,Tea,4.50" % number for number in range(600))]
        lines[550] = line
        (tmp_path / "products.csv").write_bytes(b"\n".join(lines))
        job = jobs.import_products.enqueue("products.csv")
        harness.run_until_idle()
        return job.refresh()

    return run


@pytest.mark.parametrize(
    "line",
    [b"X,Tea,cheap", b"X,Tea", b"X,Tea,4,50", b"S1,Tea,4.50", b"S540,Tea,4.50", b"X,Th\xe9,4.50"],
    ids=["price", "too few", "too many", "duplicate", "duplicate in the chunk", "encoding"],
)
def test_import_gives_up_at_once_and_names_the_bad_line(import_with, line):
    job = import_with(line)
    assert (job.state, job.record.run) == ("dead_lettered", 1)
    progress = backwave.progress_of(job)
    assert (progress["finished"], progress["message"]) == (True, "Line 551 is not valid.")
    assert Product.objects.count() == 500


def test_import_gives_up_at_once_on_a_file_that_is_not_csv(import_with):
    job = import_with(b'X,"' + b"a" * 200_000)
    assert (job.state, job.record.run) == ("dead_lettered", 1)


def test_import_resumes_once_the_bad_line_is_corrected(import_with, tmp_path):
    job = import_with(b"X,Tea,cheap")
    file = tmp_path / "products.csv"
    file.write_bytes(file.read_bytes().replace(b"cheap", b"1"))
    backwave.operations.requeue([job.id], actor="maria")
    assert (job.wait(1).state, Product.objects.count()) == ("succeeded", 600)


def test_only_the_bad_chunk_is_skipped(jobs, harness):
    products = [{"sku": str(number), "unit_price": 1} for number in range(210)]
    products[150]["sku"] = "0"
    assert jobs.add_products.enqueue(products).wait(1).state == "succeeded"
    assert Product.objects.count() == 110


def test_each_page_is_fetched_once(jobs, harness):
    harness.stop_next(jobs.fetch_products, after=2)
    assert jobs.fetch_products.enqueue().wait(1).record.run == 2
    assert (jobs.supplier.products.call_count, Product.objects.count()) == (3, 3)


def test_new_code_gets_the_converted_position(project, jobs, harness):
    harness.raises = False
    first = jobs.supplier.products("first")
    jobs.supplier.products.side_effect = [first, ConnectionError]
    job = jobs.fetch_products.enqueue()
    harness.run_until_idle()

    def fetch_products(ctx=backwave.context()):
        return ctx.position

    fetch_products.__module__, fetch_products.__qualname__ = "catalog.jobs", "fetch_products"
    project.run(GUIDE.block("upcast_position"), fetch_products=backwave.job(fetch_products))
    assert job.wait(60).output == {"page": "2"}


@pytest.mark.django_db(transaction=True)
def test_import_gives_up_at_once_on_a_bad_foreign_key(jobs, settings, tmp_path):
    settings.MEDIA_ROOT = tmp_path
    jobs.Product = Order
    (tmp_path / "orders.csv").write_text("number,customer_id,placed_at\n1,999,2025-03-01T00:00Z")
    with Harness(raises=False) as harness:
        job = jobs.import_products.enqueue("orders.csv")
        harness.run_until_idle()
    assert (job.refresh().state, job.record.run) == ("dead_lettered", 1)
