"""Links to the pages of the rows that a text or a job names."""

import re
from collections.abc import Callable
from typing import Final

from django.apps import apps
from django.contrib.admin import AdminSite
from django.contrib.admin.utils import quote
from django.http import HttpRequest
from django.urls import reverse
from django.utils.html import conditional_escape, format_html
from django.utils.safestring import SafeString, mark_safe

from backwave_django.jobs.runtime.carried import import_tenants_module
from backwave_django.models import Job

_ID_PATTERN: Final = re.compile(r"\b[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\b")


def format_link(text: object, url: str) -> SafeString:
    """Return ``text`` as a link, or only escaped if ``url`` is empty."""
    return format_html('<a href="{}">{}</a>', url, text) if url else format_html("{}", text)


def link_ids(text: str, get_url: Callable[[str], str]) -> SafeString:
    """Return plain ``text`` as HTML, in which each ID links to the URL that ``get_url`` returns."""
    escaped = conditional_escape(text)
    html = _ID_PATTERN.sub(lambda match: format_link(match[0], get_url(match[0])), escaped)
    return mark_safe(html)  # noqa: S308 - the text and the links are escaped


def link_to_subject(site: AdminSite, request: HttpRequest, job: Job) -> SafeString:
    """Return what a job is about, with a link if that is a row that the user may view."""
    reference = job.about or ""
    if (
        (tenants := import_tenants_module())
        and tenants.TENANT_ID_TAG in job.tags
        and tenants.is_per_tenant_model(reference)
    ):
        # A link would lead to the public schema's row, not to the tenant's.
        return format_link(reference, "")
    return format_link(reference, _related_object_admin_url(site, request, reference))


def _related_object_admin_url(site: AdminSite, request: HttpRequest, reference: str) -> str:
    """Return the admin URL of an object such as ``shop.order:42``.

    Returns ``""`` if the user cannot view it in this admin site.
    """
    label, _colon, key = reference.partition(":")
    if not key:
        return ""
    try:
        model = apps.get_model(label)
    except LookupError, ValueError:  # any text may be a subject
        return ""
    if not site.is_registered(model) or not site.get_model_admin(model).has_view_permission(
        request
    ):
        return ""
    name = f"admin:{model._meta.app_label}_{model._meta.model_name}_change"  # noqa: SLF001 - documented
    return reverse(name, args=[quote(key)], current_app=site.name)
