"""The same with Django's own decorator: a task is a job like the others."""

from pathlib import Path

from django.conf import settings
from django.tasks import task
from django.template.loader import render_to_string
from django.utils import timezone

import backwave_django as backwave
from testproject.shop.jobs import SOON, about_order, customer_of_order, order_of
from testproject.shop.models import Invoice


@task
@backwave.job_options("shop.write_invoice", retry=SOON, about=about_order, owner=customer_of_order)
def write_invoice(order_id: int) -> str:
    """Render the invoice into a file. A second attempt writes the same file again."""
    order = order_of(order_id)
    file_name = f"{order.number}.html"
    _write(
        settings.INVOICE_DIR / file_name, render_to_string("shop/invoice.html", {"order": order})
    )
    Invoice.objects.get_or_create(
        order=order, defaults={"file_name": file_name, "written_at": timezone.now()}
    )
    return file_name


def _write(path: Path, text: str) -> None:
    # Renaming puts the file there whole or not at all, whenever the process dies.
    path.parent.mkdir(parents=True, exist_ok=True)
    draft = path.with_suffix(".part")
    draft.write_text(text, encoding="utf-8")
    draft.replace(path)
