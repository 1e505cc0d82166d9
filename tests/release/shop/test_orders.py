from decimal import Decimal

import pytest
from django.core import mail
from django.core.management import CommandError, call_command
from django.db import IntegrityError

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job
from backwave_django.testing import Harness
from testproject.shop import scenes, search
from testproject.shop.generate_orders import CSV_PATH
from testproject.shop.jobs import approve_and_ship, charge, send_receipt, ship
from testproject.shop.models import Invoice, Order, OrderLine, Payment
from testproject.shop.order_file import read_orders
from testproject.shop.orders import take_in
from testproject.shop.tally import effects
from testproject.shop.tasks import write_invoice

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def _place(settings, tmp_path):
    settings.INVOICE_DIR = tmp_path / "invoices"
    settings.VAR_DIR = tmp_path


@pytest.fixture
def order():
    return take_in(read_orders(CSV_PATH)[0])


@pytest.mark.long
def test_shipped_orders_are_taken_in_once(capsys):
    call_command("import_orders", orders=20)
    call_command("import_orders", orders=30)
    assert Order.objects.count() == 30
    assert Job.objects.count() == 90 + 70  # three for each order, and one for each line
    assert "20 imported earlier" in capsys.readouterr().out


def test_order_enqueues_its_jobs(order):
    names = Job.objects.order_by("wire_name").values_list("wire_name", "queue", "state")
    assert list(names) == [
        ("shop.charge", "critical", "scheduled"),
        *[("shop.index_lines", "default", "scheduled")] * 3,
        ("shop.send_receipt", "mail", "scheduled"),
        ("shop.write_invoice", "default", "scheduled"),
    ]


def test_order_that_cannot_be_stored_leaves_nothing():
    lines = read_orders(CSV_PATH)[0]
    with pytest.raises(IntegrityError):
        take_in([*lines, lines[0]])
    assert not Order.objects.exists()
    assert not Job.objects.exists()


@pytest.mark.parametrize("text", ["order,sku\nW-1,BK-1001\n", "order,placed_at\nW-1,yesterday\n"])
def test_unreadable_rows_are_refused_with_the_file_named(tmp_path, text):
    path = tmp_path / "broken.csv"
    path.write_text(text)
    with pytest.raises(CommandError, match=r"broken\.csv"):
        call_command("import_orders", path)


CLEAN = """order,placed_at,customer,email,sku,product,quantity,unit_price
W-1,2026-01-05T08:28:00+00:00,Zoë,z@example.com,A,Frame,2,1190.50
W-2,2026-01-05T08:28:00+00:00,Zoë,z@example.com,A,Frame,1,1190.50
W-1,2026-01-05T08:28:00+00:00,Zoë,z@example.com,B,Bell,1,4.20
"""


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_from_a_spreadsheet_has_the_same_orders(tmp_path, encoding):
    saved = (
        CLEAN.replace(",", ";").replace("1190.50", "1.190,5").replace("unit_price", "Unit Price")
    )
    (tmp_path / "clean").write_bytes(CLEAN.encode())
    (tmp_path / "saved").write_text(f"Orders;;\n\n{saved};;;\n", encoding, newline="\r\n")
    orders = read_orders(tmp_path / "saved")
    assert orders == read_orders(tmp_path / "clean")
    assert [line.unit_price for line in orders[0]] == [Decimal("1190.50"), Decimal("4.20")]


def test_a_code_page_must_be_named(tmp_path):
    path = tmp_path / "orders"
    path.write_text(CLEAN.replace("Zoë", "Łukasz"), "cp1250")
    with pytest.raises(CommandError, match="code page, name that with --encoding"):
        call_command("import_orders", path)
    with pytest.raises(CommandError, match="polish is not a known text encoding"):
        call_command("import_orders", path, encoding="polish")
    assert not Order.objects.exists()
    call_command("import_orders", path, encoding="cp1250")
    assert {order.customer.name for order in Order.objects.all()} == {"Łukasz"}


@pytest.mark.parametrize(
    ("old", "new", "told"),
    [
        ("4.20", "", "line 4, unit_price='': This field is required"),
        ("4.20", "4,20", "line 4: it has more cells"),
        ("B,Bell", "A,Bell", "line 4: order W-1 has A twice"),
        ("2026-01-05T08:28:00+00:00", "01/05/2026", "line 2, placed_at=.*Use the format"),
    ],
)
def test_a_wrong_line_is_named_and_nothing_is_imported(tmp_path, old, new, told):
    (tmp_path / "orders").write_bytes(CLEAN.replace(old, new).encode())
    with pytest.raises(CommandError, match=told):
        call_command("import_orders", tmp_path / "orders")
    assert not Order.objects.exists()


def test_missing_file_is_named(tmp_path):
    with pytest.raises(CommandError, match=r"nowhere\.csv cannot be read"):
        call_command("import_orders", tmp_path / "nowhere.csv")


def test_receipt_is_mailed_once(order):
    send_receipt(order.pk)
    send_receipt(order.pk)
    (receipt,) = mail.outbox
    assert receipt.to == [order.customer.email]
    assert str(order.total) in receipt.body


def test_invoice_is_written_once(order, settings):
    assert write_invoice.call(order.pk) == write_invoice.call(order.pk)
    (written,) = settings.INVOICE_DIR.iterdir()
    assert str(order.total) in written.read_text()
    assert Invoice.objects.get().file_name == written.name


def test_order_is_charged_once(order):
    assert charge(order.pk) == charge(order.pk)
    assert Payment.objects.get().amount == order.total > Decimal(0)


def test_declined_card_gives_up():
    call_command("import_orders", orders=15)
    declined = Order.objects.get(number="W-00015")
    with pytest.raises(backwave.GiveUp, match="card declined"):
        charge(declined.pk)


def test_no_job_of_the_tour_charges_ships_or_outlives_a_closed_customer():
    with Harness() as harness:
        order = take_in(read_orders(CSV_PATH)[0])
        scenes.fulfil_order()
        for job in (charge, write_invoice, approve_and_ship):
            job.enqueue(order.pk)
        ship.enqueue(order.lines.first().pk)
        operations.close_owner(order.customer, actor="maria")
        harness.run_until_idle()
        # The search index serves all customers.
        jobs = Job.objects.exclude(wire_name="shop.index_lines")
        assert set(jobs.values_list("state", flat=True)) == {"cancelled"}
        assert not Payment.objects.exists()
        operations.erase_owner(order.customer, actor="maria")
        harness.advance(minutes=1)
        assert not jobs.exists()


def test_lines_of_many_orders_reach_the_search_in_one_call_and_one_is_rejected():
    with Harness(raises=False) as harness:
        call_command("import_orders", orders=3)
        scenes.reject_line()
        Job.objects.exclude(wire_name="shop.index_lines").delete()
        assert harness.run_until_idle() == 1
    (rejected,) = backwave.find_jobs(state="dead_lettered")
    assert "the quantity 1440" in rejected.history().attempts[0].failure.message
    assert "search    12 order lines in 1 request" in effects()


def test_each_line_arrives_once_although_the_search_answers_429_in_the_middle_of_a_call():
    with Harness() as harness:
        call_command("import_orders", orders=160)
        Job.objects.exclude(wire_name="shop.index_lines").delete()
        harness.advance(minutes=1)
    requests = search.read_requests()
    assert requests.index(None) == 6  # The second call has made two of its four requests.
    indexed = [line_id for line_ids in requests for line_id in line_ids or ()]
    assert sorted(indexed) == sorted(OrderLine.objects.values_list("pk", flat=True))
    assert set(Job.objects.values_list("state", "spent")) == {("succeeded", 0)}
