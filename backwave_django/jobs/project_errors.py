"""Tells an operator that one of the project's functions has failed on their arguments.

An operator can type in the arguments of a job or a schedule. The enqueue passes these to functions
of the project, such as the job type's ``owner`` or ``unique``, which may raise anything.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from sys import stdlib_module_names
from traceback import walk_tb
from types import CodeType, FrameType
from typing import Any, Final

from django.db import DatabaseError, InterfaceError, OperationalError

from backwave_django.core.errors import BackwaveError, WrongArguments
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.declare.registry import registry

_LIBRARIES: Final = frozenset(
    {"backwave_django", "django", "psycopg", "MySQLdb", *stdlib_module_names}
)


@contextmanager
def reporting_project_errors(wire_name: str) -> Iterator[None]:
    """Raise ``WrongArguments`` if a function that an enqueue calls, such as ``owner``, raises.

    The message leaves out the text of the exception, which may quote a secret.
    """
    try:
        yield
    except BackwaveError, InterfaceError, OperationalError:
        raise  # The callers report these, or try again.
    except Exception as error:
        function = _find_project_function(error)
        if function is None and isinstance(error, DatabaseError):
            raise
        culprit = "a function" if function is None else _describe_function(function, wire_name)
        problem = f"{culprit} raised {type(error).__qualname__} for these arguments"
        raise WrongArguments(wire_name, problem) from error


def _describe_function(code: CodeType, wire_name: str) -> str:
    """Name a function by the option that it is the value of. A lambda has no name of its own."""
    job_type = registry.declared(wire_name)
    options = () if job_type is None else _list_computed_options(job_type)
    for option, function in options:
        if getattr(function, "__code__", None) is code:
            name = "" if code.co_name == "<lambda>" else f" {code.co_qualname}"
            return f"the {option}= function{name}"
    return f"the function {code.co_qualname}"


def _list_computed_options(job_type: JobType[..., Any]) -> list[tuple[str, object]]:
    """Return the name and the value of each option that may be a function of the arguments."""
    return [
        *((name, job_type.option(name)) for name in ("owner", "about", "tags", "share")),
        ("unique", job_type.unique and job_type.unique.key),
        *(("by", limit.by) for limit in job_type.limits),
    ]


def _find_project_function(error: Exception) -> CodeType | None:
    """Return the code of the first function in a traceback that is the project's, if any.

    That is one which Backwave has called directly, and which is in none of the ``_LIBRARIES``.
    """
    frames = [frame for frame, _line in walk_tb(error.__traceback__)]
    for caller, frame in pairwise(frames):
        if _get_package(caller) == "backwave_django" and _get_package(frame) not in _LIBRARIES:
            return frame.f_code
    return None


def _get_package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]
