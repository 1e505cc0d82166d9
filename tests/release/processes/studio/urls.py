"""The studio's only page."""

from django.http import HttpResponse
from django.urls import path

urlpatterns = [path("orders/", lambda _request: HttpResponse(), name="orders")]
