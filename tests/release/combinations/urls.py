"""A URLconf that connects a receiver, as the views of many projects do."""

from django.contrib.auth.models import Group
from django.dispatch import receiver

from tests.release.combinations.jobs import happened

urlpatterns = []


@receiver(happened)
def record(cell, **_):
    Group.objects.create(name=cell)
