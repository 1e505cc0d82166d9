"""The admin, and an export with a progress bar."""

from django.contrib import admin
from django.urls import path

from testproject.shop import views

urlpatterns = [
    path("admin/", admin.site.urls),
    path("export/", views.export, name="export"),
    path("export/progress", views.export_progress, name="export-progress"),
    path("export/orders.csv", views.export_file, name="export-file"),
]
