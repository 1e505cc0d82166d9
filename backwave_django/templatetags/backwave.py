"""``{% load backwave %}``: a progress bar for any page, and the overview for admin pages."""

from typing import Any

from django import template
from django.apps import apps
from django.forms import Media
from django.template.context import Context, RequestContext
from django.template.defaultfilters import stringfilter
from django.templatetags.static import static
from django.utils.functional import Promise
from django.utils.html import conditional_escape, format_html, format_html_join

from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.errors import InvalidOption

register = template.Library()
register.filter("backwave_job_name", stringfilter(readable_job_name))


@register.inclusion_tag("backwave/progress.html", takes_context=True)
def backwave_progress(
    context: Context,
    status_url: object,
    next: str | None = None,  # noqa: A002 - Django's name for it
) -> dict[str, Any]:
    """Show a bar that polls ``status_url``, and goes to the URL ``next`` after a success."""
    if not (isinstance(status_url, str | Promise) and status_url):
        raise InvalidOption(
            "status_url", status_url, "must be the URL of a view that returns progress_of() as JSON"
        )
    # The page may have turned autoescaping off.
    return {
        "status_url": conditional_escape(str(status_url)),
        "next": conditional_escape(next or ""),
        "csp_nonce": _get_csp_nonce(context),
    }


@register.inclusion_tag("admin/backwave/overview.html", takes_context=True)
def backwave_overview(context: RequestContext) -> dict[str, Any]:
    """Show the alerts and the current activity that the user has permission to see."""
    # Django imports this module at its start, also in projects without the admin.
    from backwave_django.admin.overview import dashboard_context  # noqa: PLC0415

    return {**dashboard_context(context["request"]), "csp_nonce": _get_csp_nonce(context)}


@register.simple_tag(takes_context=True)
def backwave_styles(context: Context) -> str:
    """Link the style sheets of Backwave's pages."""
    # Unfold and Jazzmin are themes for the admin, which need a further style sheet.
    names = (
        ("themes", "admin") if any(map(apps.is_installed, ("unfold", "jazzmin"))) else ("admin",)
    )
    urls = ((static(f"backwave/{name}.css"), backwave_nonce(context)) for name in names)
    return format_html_join("", '<link rel="stylesheet" href="{}"{}>', urls)


@register.simple_tag(takes_context=True)
def backwave_nonce(context: Context) -> str:
    """Return the ``nonce`` attribute for a Content Security Policy, or ``""`` without a nonce."""
    nonce = _get_csp_nonce(context)
    return "" if nonce is None else format_html(' nonce="{}"', nonce)


@register.simple_tag(takes_context=True)
def backwave_media(context: Context, media: Media) -> str:
    """Render a form's scripts and style sheets with the nonce, which may be django-csp's."""
    nonce = _get_csp_nonce(context)
    return media.render(attrs=None if nonce is None else {"nonce": nonce})


def _get_csp_nonce(context: Context) -> object:
    """Return the nonce of Django's ``csp`` context processor or of django-csp, or ``None``."""
    return context.get("csp_nonce", getattr(context.get("request"), "csp_nonce", None))
