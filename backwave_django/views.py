"""Views for monitoring systems. Add them to your project's URLs under paths of your choice."""

from collections.abc import Callable
from typing import Final

from django.contrib.auth.decorators import login_not_required
from django.db import connections, transaction
from django.http import HttpRequest, HttpResponse
from django.utils.crypto import constant_time_compare
from django.utils.log import log_response
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_safe

from backwave_django import monitor
from backwave_django.core.errors import ConfigurationError
from backwave_django.core.strings import strip_invisible
from backwave_django.monitor.database import DATABASE_UNAVAILABLE_ERRORS, read_with_timeout
from backwave_django.monitor.health.metrics import render_metrics
from backwave_django.monitor.health.openmetrics import CONTENT_TYPE

_PLAIN_TEXT_CONTENT_TYPE: Final = "text/plain; charset=utf-8"


def _exempt_from_atomic_requests(
    view: Callable[[HttpRequest], HttpResponse],
) -> Callable[[HttpRequest], HttpResponse]:
    """Exempt a view from ``ATOMIC_REQUESTS``, which fails in an outage before the view runs."""
    for alias in connections:
        view = transaction.non_atomic_requests(using=alias)(view)
    return view


def _respond_with_failure(request: HttpRequest, text: str) -> HttpResponse:
    """Return a 503 that is logged as a warning, because Django mails each error to ``ADMINS``."""
    response = HttpResponse(f"{text}\n", status=503, content_type=_PLAIN_TEXT_CONTENT_TYPE)
    log_response(
        "Service Unavailable: %s", request.path, response=response, request=request, level="warning"
    )
    return response


@_exempt_from_atomic_requests
@login_not_required  # Monitors take the redirect to a login page for a success.
@require_safe
@never_cache
def health(request: HttpRequest) -> HttpResponse:
    """Respond with 200 while jobs are being run, and otherwise with 503 and the alerts' codes.

    This matches the exit code of ``backwave_status``. The response names no queue, job or pump.

    >>> from django.urls import path
    >>> from backwave_django import views
    >>> urlpatterns = [path("jobs/health", views.health)]
    """
    try:
        alerts = read_with_timeout(lambda clock: monitor.compute_alerts(clock=clock))
    except DATABASE_UNAVAILABLE_ERRORS:
        return _respond_with_failure(request, "database")
    if severe_codes := sorted({alert.code for alert in alerts if alert.severe}):
        return _respond_with_failure(request, "\n".join(severe_codes))
    return HttpResponse("ok\n", content_type=_PLAIN_TEXT_CONTENT_TYPE)


def metrics(*, token: str | None) -> Callable[[HttpRequest], HttpResponse]:
    """Return a view of the metrics for requests with ``Authorization: Bearer TOKEN``.

    Pass ``None`` to require no token, on a site that only your monitoring can reach. Raises
    ``ConfigurationError`` for an empty token. With a token, the view is exempt from
    ``LoginRequiredMiddleware``.

    >>> from django.urls import path
    >>> from backwave_django import views
    >>> urlpatterns = [path("jobs/metrics", views.metrics(token="a long random string"))]
    """
    token = token and strip_invisible(token)
    if token == "":
        raise ConfigurationError(
            "The token of the metrics view is empty.",
            "Set one, or pass token=None if only your monitoring can reach the view.",
        )

    @_exempt_from_atomic_requests
    @require_safe
    @never_cache
    def view(request: HttpRequest) -> HttpResponse:
        scheme, _blank, request_token = request.headers.get("Authorization", "").partition(" ")
        if token is not None and not (
            scheme.lower() == "bearer" and constant_time_compare(request_token.strip(), token)
        ):
            headers = {"WWW-Authenticate": "Bearer"}
            return HttpResponse(
                "wrong token\n", status=401, headers=headers, content_type=_PLAIN_TEXT_CONTENT_TYPE
            )
        try:
            return HttpResponse(render_metrics(), content_type=CONTENT_TYPE)
        except DATABASE_UNAVAILABLE_ERRORS:
            return _respond_with_failure(request, "no response from the database")

    return view if token is None else login_not_required(view)
