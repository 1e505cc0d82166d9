"""The check of the names in ``BACKWAVE["JOB_OPTIONS"]``."""

from difflib import get_close_matches
from typing import Final

from django.core import checks

from backwave_django import conf
from backwave_django.checks.settings import CheckMessages, register_config_check
from backwave_django.core.celery_names import CELERY_JOB_PREFIX, readable_job_name
from backwave_django.jobs.declare.overrides import matches_any_name
from backwave_django.jobs.declare.registry import MAIL_TYPE, registry

#: How similar a key must be to a job name to count as a typo of it.
_MIN_SIMILARITY: Final = 0.85


@register_config_check
def check_job_options_match_types(config: conf.Config) -> CheckMessages:
    """Report entries that match no job type. That is an error if it is plain which they mean."""
    if not config.job_options:
        return
    names = [MAIL_TYPE, *(name for name, _version in registry.payload_versions())]
    for key in config.job_options:
        if matches_any_name(key, names):
            continue
        # This imports a task of Django that nothing has imported yet.
        found = None if "*" in key else registry.find(key)
        if found is not None and matches_any_name(key, [found.wire_name, *found.aliases]):
            continue
        if meant := _find_meant_names(key):
            yield checks.Error(
                f'BACKWAVE["JOB_OPTIONS"] has {key!r}, which is not a job name.',
                hint=f"Use {', '.join(map(repr, meant))} instead.",
                id="backwave.E112",
            )
        elif not key.startswith(CELERY_JOB_PREFIX):  # Celery's checks report those.
            yield checks.Warning(
                f'BACKWAVE["JOB_OPTIONS"] has {key!r}, which matches no job type.',
                hint="Use a name that manage.py backwave_manifest prints. * is a wildcard.",
                id="backwave.W020",
            )


def _find_meant_names(key: str) -> list[str]:
    """Return the job types that ``key`` names by their functions, in another case or by a typo."""
    names_by_spelling: dict[str, list[str]] = {}
    for job_type in registry.all():
        name = readable_job_name(job_type.wire_name)
        spellings = [name, name.removeprefix(CELERY_JOB_PREFIX)]
        if not name.startswith(CELERY_JOB_PREFIX):
            spellings += [job_type.__qualname__, f"{job_type.module}.{job_type.__qualname__}"]
        for spelling in spellings:
            names_by_spelling.setdefault(spelling.lower(), []).append(name)
    pattern = key.lower()
    matches = [each for each in names_by_spelling if matches_any_name(pattern, [each])]
    if not matches and "*" not in key:
        matches = get_close_matches(pattern, names_by_spelling, n=1, cutoff=_MIN_SIMILARITY)
    return sorted({name for spelling in matches for name in names_by_spelling[spelling]})
