"""``{% load backwave %}``: tags that put Backwave's overview on a project's own admin pages."""

from typing import Any

from django import template
from django.apps import apps
from django.template.context import RequestContext
from django.templatetags.static import static
from django.utils.html import format_html_join

register = template.Library()


@register.inclusion_tag("admin/backwave/overview.html", takes_context=True)
def backwave_overview(context: RequestContext) -> dict[str, Any]:
    """Show the alerts and the current activity that the user has permission to see."""
    # Django imports this module at its start, also in projects without the admin.
    from backwave_django.admin.overview import panel  # noqa: PLC0415

    return panel(context["request"])


@register.simple_tag
def backwave_styles() -> str:
    """Link the style sheets of Backwave's pages."""
    names = (
        ("themes", "admin") if any(map(apps.is_installed, ("unfold", "jazzmin"))) else ("admin",)
    )
    urls = ([static(f"backwave/{name}.css")] for name in names)
    return format_html_join("", '<link rel="stylesheet" href="{}">', urls)
