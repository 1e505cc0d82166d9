import pytest

from testproject.shop import models


@pytest.fixture
def project(project):
    """The reader's project, in which the apps ``orders`` and ``catalog`` have the shop's models."""
    project.module("orders.models", Order=models.Order)
    project.module("catalog.models", Product=models.Product)
    return project


@pytest.fixture
def customer(db):
    return models.Customer.objects.create(name="Ada", email="ada@example.com")


@pytest.fixture
def products(db):
    """Tea and a cup."""
    create = models.Product.objects.create
    return [create(sku=sku, name=sku.title(), unit_price=1) for sku in ("TEA", "CUP")]
