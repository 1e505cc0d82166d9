"""Pages that follow a job: an export with a progress bar, and a reply that needs a review."""

from contextlib import suppress
from hashlib import sha256
from secrets import token_hex
from typing import Any
from uuid import UUID

from django import forms
from django.contrib.auth.decorators import login_required
from django.http import Http404, HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import redirect, render

import backwave_django as backwave
from testproject.shop.jobs import draft_reply, export_orders
from testproject.shop.replies import Complaint, Verdict

signed_in = login_required(login_url="admin:login")


@signed_in
def export(request: HttpRequest, job_id: UUID | None = None) -> HttpResponse:
    """Show an export. A POST starts one, unless the user's last one is unfinished."""
    if request.method == "POST":
        owner = str(request.user.pk)
        once = export_orders.options(
            unique=f"export:{owner}", if_duplicate="allow", tags={"owner": owner}
        )
        return redirect("export", once.enqueue().id)
    return render(
        request, "shop/export.html", {"job": job_id and _own_job(request, export_orders, job_id)}
    )


@signed_in
def export_progress(request: HttpRequest, job_id: UUID) -> JsonResponse:
    """Return the export's progress, for the bar on its page."""
    handle = _own_job(request, export_orders, job_id)
    progress = backwave.progress_of(handle)
    if handle.cause == "output_refused":
        progress["message"] = "There are too many orders for one export."
    return JsonResponse(progress)


@signed_in
def export_file(request: HttpRequest, job_id: UUID) -> HttpResponse:
    """Send the finished export."""
    handle = _own_job(request, export_orders, job_id)
    if handle.state != "succeeded":
        raise Http404
    headers = {"Content-Disposition": 'attachment; filename="orders.csv"'}
    return HttpResponse(handle.output, content_type="text/csv", headers=headers)


def _own_job(
    request: HttpRequest, job_type: backwave.JobType[..., Any], job_id: UUID
) -> backwave.JobHandle:
    """Return a job of this type, if the user has started it."""
    handle = backwave.JobHandle(job_id)
    with suppress(backwave.JobGone):
        is_own = handle.record.tags.get("owner") == str(request.user.pk)
        if is_own and handle.record.type == job_type.wire_name:
            return handle
    raise Http404


class ComplaintForm(forms.Form):
    customer = forms.CharField(initial="Ada", max_length=50)
    product = forms.CharField(initial="teapot", max_length=50)
    #: Each page gets its own, so that a form that is sent twice can be recognized.
    token = forms.CharField(initial=token_hex, required=False, widget=forms.HiddenInput)


@signed_in
def reply(request: HttpRequest, job_id: UUID | None = None) -> HttpResponse:
    """Show a reply; a POST starts a new one. Each has its own URL, so two tabs never mix."""
    form = ComplaintForm(request.POST or None)
    if form.is_valid():
        values = form.cleaned_data
        complaint = Complaint(values["customer"], values["product"])
        submission = repr((request.user.pk, values["token"] or token_hex(), complaint))
        once = draft_reply.options(
            unique=f"reply:{sha256(submission.encode()).hexdigest()}",
            if_duplicate="allow_after_failure",
            about=_replies_of(request),
            tags={"owner": str(request.user.pk)},
        )
        handle = once.enqueue(complaint, visitor_id=request.user.pk)
        return redirect("reply", handle.id)
    job = job_id and _own_job(request, draft_reply, job_id)
    others = [each for each in _find_open_replies(request) if each.record.id != job_id]
    return render(request, "shop/reply.html", {"form": form, "job": job, "others": others})


def _replies_of(request: HttpRequest) -> str:
    """Return what the visitor's replies are about, which is also their limit key."""
    return f"replies:{request.user.pk}"


def _find_open_replies(request: HttpRequest) -> list[backwave.JobHistory]:
    found = {
        each.record.id: each
        for state in ("scheduled", "leased")
        for each in backwave.find_jobs(about=_replies_of(request), state=state, with_history=True)
    }
    return [found[job_id] for job_id in sorted(found)]


def _explain_wait(request: HttpRequest, handle: backwave.JobHandle) -> str:
    """Tell a visitor why a draft has not begun. Backwave's own texts are for operators."""
    reasons = [reason for reason in handle.explain() if reason.blocks]
    own_key = f" {_replies_of(request)} "
    if any(reason.code == "limit" and own_key in reason.text for reason in reasons):
        if any(each.record.run for each in _find_open_replies(request)):
            return "You have as many open replies as you may. Decide one of them first."
        return "You may not draft replies at the moment."
    if {"paused", "window", "no_pump"} & {reason.code for reason in reasons}:
        return "No replies are being drafted at the moment. Yours will follow."
    return "The shop is busy. Your reply is waiting for its turn." if reasons else ""


@signed_in
def reply_progress(request: HttpRequest, job_id: UUID) -> JsonResponse:
    """Return the draft so far, and whether it is ready for its review."""
    handle = _own_job(request, draft_reply, job_id)
    has_begun = handle.progress or handle.is_finished
    return JsonResponse(
        {
            "draft": handle.progress and handle.progress.data,
            "needs_review": "review" in handle.waiting_for,
            "wait": "" if has_begun else _explain_wait(request, handle),
            "finished": handle.is_finished,
            "verdict": handle.output and handle.output.verdict.value,
        }
    )


@signed_in
def reply_review(request: HttpRequest, job_id: UUID) -> HttpResponse:
    """Send the user's verdict to the job."""
    if request.method != "POST":  # A new login ends here, but has lost the verdict.
        return redirect("reply", job_id)
    verdict = Verdict.APPROVED if "approve" in request.POST else Verdict.DISCARDED
    if not _own_job(request, draft_reply, job_id).send("review", verdict).accepted:
        return HttpResponse("This reply was decided otherwise, or is no longer open.", status=409)
    return redirect("reply", job_id)
