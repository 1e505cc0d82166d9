import csv
import tempfile
import threading
from datetime import timedelta

import pytest
from django.apps import apps
from django.contrib.auth.models import User
from django.core.files.storage import FileSystemStorage
from django.db import connection
from django.utils import timezone

import backwave_django as backwave
from backwave_django.store import default_store
from backwave_django.testing import Harness
from testproject.shop.models import Product
from tests.release.docs.pages import Guide
from tests.support.pumps.running import RunningNode
from tests.support.waiting import PATIENCE_SECONDS, until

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
        (tmp_path / f"{export.job_id}-1.csv").write_bytes(b"left by a crash")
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


@pytest.mark.parametrize(
    ("owner", "name"), [(tempfile, "TemporaryFile"), (FileSystemStorage, "save")]
)
def test_worker_that_freezes_after_its_last_chunk_leaves_the_finished_file(
    jobs, admin_client, tmp_path, monkeypatch, *, owner, name
):
    is_frozen = threading.Event()
    may_resume = threading.Event()
    original = getattr(owner, name)

    def freeze_once(*args, **kwargs):
        if not is_frozen.is_set():
            is_frozen.set()
            may_resume.wait(PATIENCE_SECONDS)
        return original(*args, **kwargs)

    monkeypatch.setattr(owner, name, freeze_once)
    Product.objects.create(sku="A", name="Tea", unit_price=1)
    page = admin_client.post("/exports/").url
    with RunningNode(POOL_SIZE=2, LEASE_DURATION=600):
        until(is_frozen.is_set)
        default_store().expire_leases(limit=1, now=timezone.now() + timedelta(hours=1))
        job = backwave.JobHandle(jobs.Export.objects.get().job_id)
        job.run_now(actor="ada")
        assert job.wait(PATIENCE_SECONDS).state == "succeeded"
        finished = list(tmp_path.iterdir())
        may_resume.set()
    assert download(admin_client, page) == [["SKU", "Name"], ["A", "Tea"]]
    assert list(tmp_path.iterdir()) == finished


@pytest.mark.parametrize("remaining", [1100, 0])
def test_requeue_from_the_beginning_keeps_no_old_row(jobs, admin_client, remaining):
    Product.objects.bulk_create(Product(sku=f"A{n}", unit_price=1) for n in range(1100))
    faulty = Product.objects.create(sku="", name="Tea", unit_price=1)
    with Harness(raises=False):
        page = admin_client.post("/exports/").url
        job = backwave.JobHandle(jobs.Export.objects.get().job_id).wait(1)
        assert admin_client.get(f"{page}status/").json()["message"] == "Tea has no SKU."
        faulty.delete()
        if not remaining:
            Product.objects.all().delete()
        job.requeue(from_beginning=True, actor="ada")
        job.wait(1)
    assert [sku for sku, _name in download(admin_client, page)[1:]] == [
        f"A{n}" for n in range(remaining)
    ]
