"""The export of orders, as a user sees it: a button, a progress bar, and the file."""

from django.contrib.auth.decorators import login_required
from django.http import Http404, HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import redirect, render

import backwave_django as backwave
from testproject.shop.jobs import export_orders

signed_in = login_required(login_url="admin:login")


@signed_in
def export(request: HttpRequest) -> HttpResponse:
    """Show the last export of this session; a POST starts a new one."""
    if request.method == "POST":
        request.session["export"] = str(export_orders.enqueue().id)
        return redirect("export")
    return render(request, "shop/export.html", {"started": "export" in request.session})


@signed_in
def export_progress(request: HttpRequest) -> JsonResponse:
    """Answer the page's question how far the export is."""
    handle = _export_of(request)
    done, total, _message = handle.progress or (0, None, "")
    return JsonResponse({"state": handle.state, "done": done, "total": total})


@signed_in
def export_file(request: HttpRequest) -> HttpResponse:
    """Send the finished export."""
    handle = _export_of(request)
    if handle.state != "succeeded":
        raise Http404
    headers = {"Content-Disposition": 'attachment; filename="orders.csv"'}
    return HttpResponse(handle.output, content_type="text/csv", headers=headers)


def _export_of(request: HttpRequest) -> backwave.JobHandle[str]:
    """Return the job from the session, so that users see their own exports only."""
    try:
        return backwave.JobHandle[str](request.session["export"]).refresh()
    except (KeyError, backwave.JobGone):
        raise Http404 from None
