"""The admin, and the shop's pages that follow a job."""

from django.contrib import admin
from django.urls import path

from testproject.shop import views

urlpatterns = [
    path("admin/", admin.site.urls),
    path("export/", views.export, name="export"),
    path("export/<uuid:job_id>/", views.export, name="export"),
    path("export/<uuid:job_id>/progress", views.export_progress, name="export-progress"),
    path("export/<uuid:job_id>/orders.csv", views.export_file, name="export-file"),
    path("reply/", views.reply, name="reply"),
    path("reply/<uuid:job_id>/", views.reply, name="reply"),
    path("reply/<uuid:job_id>/progress", views.reply_progress, name="reply-progress"),
    path("reply/<uuid:job_id>/review", views.reply_review, name="reply-review"),
]
