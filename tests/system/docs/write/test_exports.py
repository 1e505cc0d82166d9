import csv
from datetime import timedelta

import pytest
from django.apps import apps
from django.contrib.auth.models import User
from django.db import connection
from django.utils import timezone

import backwave_django as backwave
from backwave_django.testing import Harness
from testproject.shop.models import Product
from tests.system.docs.pages import Guide

GUIDE = Guide("write/exports.md")


@pytest.fixture
def jobs(transactional_db, project, settings, tmp_path):
    settings.EXPORT_ROOT = tmp_path
    models = project.run(GUIDE.block("class Export("), Product=Product)
    with connection.schema_editor() as editor:
        editor.create_model(models.Export)
        editor.create_model(models.ExportPart)
    jobs = project.run(GUIDE.block("def export_products"))
    project.run(GUIDE.block("def download"))
    settings.ROOT_URLCONF = project.run(GUIDE.block("urlpatterns"))
    yield jobs
    with connection.schema_editor() as editor:
        editor.delete_model(models.ExportPart)
        editor.delete_model(models.Export)
    del apps.all_models["catalog"]
    apps.clear_cache()


def download(client, page):
    text = client.get(f"{page}file/").getvalue().decode("utf-8-sig")
    return list(csv.reader(text.splitlines(keepends=True)))


@pytest.mark.parametrize("stop_after", [1, 2])
def test_interrupted_export_has_each_row_once_and_one_file(
    jobs, admin_client, tmp_path, stop_after
):
    Product.objects.bulk_create(Product(sku=n, name="Thé", unit_price=1) for n in range(600))
    with Harness() as harness:
        harness.stop_next(jobs.export_products, after=stop_after)
        page = admin_client.post("/exports/").url
        assert admin_client.post("/exports/").url == page
        assert admin_client.get(f"{page}file/").status_code == 404
        export = jobs.Export.objects.get()
        (tmp_path / f"{export.job_id}.csv").write_bytes(b"left by a crash")
        job = backwave.JobHandle(export.job_id).wait(1)
        job.rerun(actor="ada")
        harness.run_until_idle()
    assert (job.record.run, len(list(tmp_path.iterdir())), export.parts.count()) == (2, 1, 0)
    job.delete(actor="ada")
    assert download(admin_client, page) == [
        ["SKU", "Name"],
        *([f"'{n}", "Thé"] for n in range(600)),
    ]


def test_file_has_only_text_and_is_the_owners_until_the_clean_up(jobs, admin_client, tmp_path):
    cells = ["=1+1", "+1", "-1", "@SUM(A1)", "\t=1", "\tA", "\rA", "007", "1E5", "1-2"]
    Product.objects.bulk_create(Product(sku=cell, name=cell, unit_price=1) for cell in cells)
    with Harness() as harness:
        page = admin_client.post("/exports/").url
        harness.run_until_idle()
    jobs.delete_old_exports()
    assert download(admin_client, page)[1:] == [[f"'{cell}"] * 2 for cell in cells]
    urls = [page, f"{page}status/", f"{page}file/"]
    admin_client.force_login(User.objects.create(username="eve"))
    assert {admin_client.get(url).status_code for url in urls} == {404}
    admin_client.logout()
    assert {admin_client.get(url).status_code for url in urls} == {302}
    jobs.Export.objects.update(created_at=timezone.now() - timedelta(days=31))
    jobs.delete_old_exports()
    assert (list(tmp_path.iterdir()), jobs.Export.objects.count()) == ([], 0)
