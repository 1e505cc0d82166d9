from django.contrib import admin
from django.contrib.auth.models import Group
from django.http import HttpResponse
from django.template import RequestContext, Template
from django.urls import path

from backwave_django.admin import BackwaveJobsAdminMixin, BackwaveOwnerAdminMixin

admin.site.unregister(Group)


@admin.register(Group)
class GroupAdmin(BackwaveJobsAdminMixin, BackwaveOwnerAdminMixin, admin.ModelAdmin):
    pass


def dashboard(request):
    page = Template("{% load backwave %}{% backwave_overview %}")
    return HttpResponse(page.render(RequestContext(request)))


urlpatterns = [path("admin/", admin.site.urls), path("dashboard/", dashboard)]
