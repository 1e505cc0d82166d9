"""Under django-tenants, a kept limit must say whether tenants share its keys."""

from typing import TYPE_CHECKING, Annotated
from uuid import UUID

import pytest
from django.apps import apps
from django.core.checks import run_checks

import backwave_django as backwave

if TYPE_CHECKING:
    import uuid

type ShopId = UUID


@pytest.fixture
def with_tenants(monkeypatch):
    # The real app would need its own database backend, so another one stands in under its name.
    monkeypatch.setattr(apps.get_app_config("messages"), "name", "django_tenants")


def check(annotation, **options):
    def export(shop_id: annotation): ...

    return check_function(export, **options)


def check_function(export, *, by="shop_id", until="finished"):
    backwave.job("tenants.export", limit=backwave.Limit("exports:*", 2, by=by, until=until))(export)
    messages = run_checks(tags=["backwave"])
    return [
        each for each in messages if each.id == "backwave.E115" and "tenants.export" in each.msg
    ]


@pytest.mark.usefixtures("with_tenants")
@pytest.mark.parametrize("annotation", [int, str, int | UUID, "Undefined"])
def test_kept_limit_by_a_parameter_fails_with_both_cures(annotation):
    (error,) = check(annotation)
    assert error.is_serious()
    assert 'by=lambda shop_id: f"{connection.schema_name}:{shop_id}"' in error.hint
    assert "by=lambda shop_id: shop_id" in error.hint


@pytest.mark.usefixtures("with_tenants")
@pytest.mark.parametrize("annotation", [UUID, UUID | None, ShopId, Annotated[UUID, 1]])
def test_uuid_passes(annotation):
    assert check(annotation) == []


@pytest.mark.usefixtures("with_tenants")
def test_uuid_that_only_type_checkers_import_passes():
    def export(shop_id: uuid.UUID): ...

    assert check_function(export) == []


@pytest.mark.usefixtures("with_tenants")
@pytest.mark.parametrize("options", [{"by": lambda shop_id: shop_id}, {"until": "returned"}])
def test_function_or_ordinary_limit_passes(options):
    assert check(int, **options) == []


def test_project_without_tenants_passes():
    assert check(int) == []
