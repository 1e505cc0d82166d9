"""A program written against 1.5: a gather that raises, in a job that has spent tokens.

``begin`` leaves it waiting for its second part. ``check_results`` looks at it after an upgrade.
"""

import backwave_django as backwave
from keeper import jobs

TOKENS = backwave.Limit("tokens", rate="1000/hour", strict=False)


@backwave.job(limit=TOKENS)
def review(ctx=backwave.context()):
    ctx.remember("spend", ctx.spend, TOKENS, 5_000)
    ctx.stdout.write("waiting for the parts\n")
    calls = [jobs.end.s("gave_up"), jobs.echo.options(delay=jobs.HOUR).s("late")]
    try:
        ctx.gather("parts", calls, raises=True)
    except backwave.JobFailed:
        return "a part has failed"
    return "all parts have succeeded"


def begin():
    return {"reviewing": review.enqueue()}


def check_results(outputs):
    assert outputs["reviewing"] == "a part has failed"
