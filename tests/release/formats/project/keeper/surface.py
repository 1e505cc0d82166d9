"""Lists the public surface of the code that is installed, with one line for each fact."""

import inspect
import re
from argparse import SUPPRESS
from enum import Enum
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import get_overloads

from django.apps import apps
from django.contrib import admin
from django.contrib.auth.management import _get_all_permissions
from django.core.management import get_commands, load_command_class
from django.core.management.base import BaseCommand

import backwave_django
from backwave_django import conf

#: Modules, with their public names if they have no ``__all__``.
MODULES = {
    "": (),
    ".admin": (),
    ".apps": ("BackwaveConfig",),
    ".mail": (),
    ".models": (),
    ".operations": (
        *("pause", "resume", "pause_all", "resume_all", "pause_job_type", "resume_job_type"),
        *("pause_schedule", "resume_schedule", "trigger_schedule"),
        *("set_limit", "lift_hold", "open_queue", "cancel", "requeue", "run_now", "delete"),
    ),
    ".pumps.joblog": ("JobFilter",),
    ".tasks": (),
    ".tenants": (),
    ".testing": (),
    ".testing.plugin": ("backwave_harness",),
    ".views": ("health", "metrics"),
    ".web": ("with_pumps",),
}
DECLARE = "backwave_django.jobs.declare"
#: Users receive instances of these, and never make them.
RECEIVED = {"JobContext", "JobType", "BoundOptions", "Signature", "Workflow", "Graph"}
#: Members that only Backwave's own modules call, and that no page documents.
INTERNAL = re.compile(
    r"\.(invoke|ainvoke|decode|encode|encode_output|new_job|parameters|signals|leased|close_services|key_of|covers"
    r"|collected_tags|position_from|listener|set_enqueued|standing_for|by_key|from_shorthand|formatted_values|values|numbers|task_class"
    r"|configure|apply_settings|in_code|set_by|option"
    r"|caller|check_schedulable|schedule_spec|one_off_option|place|calls|set_record"
    r"|names_group|new_step|takes|wait_from)$"
)


def describe_parameters(name, function):
    parameters = [p for p in inspect.signature(function).parameters.values() if p.name != "self"]
    for place, each in enumerate(parameters, start=1):
        if each.kind in {each.VAR_POSITIONAL, each.VAR_KEYWORD}:
            yield f"{name} takes {'*' if each.kind is each.VAR_POSITIONAL else '**'}"
        if each.kind in {each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD}:
            yield f"{name} takes argument {place}"
        if each.kind in {each.KEYWORD_ONLY, each.POSITIONAL_OR_KEYWORD}:
            yield f"{name} takes {each.name}="
    variable = {inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD}
    required = [p for p in parameters if p.default is p.empty and p.kind not in variable]
    yield f"{name} requires {len(required)}"


def describe_class(name, kind):
    if issubclass(kind, Enum):
        yield from (f"{name}.{member}" for member in kind.__members__)
    elif issubclass(kind, BaseException):
        yield from (f"{name} is a {base.__name__}" for base in kind.__mro__[1:-1])
    elif hasattr(kind, "_meta"):
        yield from (f"{name}.{field.name}" for field in kind._meta.concrete_fields)
    elif ".admin." not in name and kind.__name__ != "BackwaveTask":  # Its fields are Django's.
        yield from describe_members(name, kind)


def describe_members(name, kind):
    ours = [base for base in kind.__mro__ if base.__module__.startswith("backwave_django")]
    if kind.__name__ not in RECEIVED and any("__init__" in vars(base) for base in ours):
        yield from describe_parameters(name, kind.__init__)
    for member in {member for base in ours for member in (*vars(base), *fields_of(base))}:
        if not member.startswith("_") and not INTERNAL.search(f".{member}"):
            yield from describe(f"{name}.{member}", inspect.getattr_static(kind, member, None))


def fields_of(kind):
    return getattr(kind, "__dataclass_fields__", ())


def describe(name, value):
    yield name
    if inspect.isclass(value):
        yield from describe_class(name, value)
    elif inspect.isfunction(value):
        yield from describe_parameters(name, value)


def defined_in(module):
    own = (k for k, v in vars(module).items() if getattr(v, "__module__", "") == module.__name__)
    return [name for name in own if not name.startswith("_")]


def python_names():
    folder = Path(backwave_django.__file__).parent
    for suffix, names in MODULES.items():
        path = folder.joinpath(*suffix.split("."))
        if path.is_dir() or path.with_suffix(".py").exists():
            module = import_module(f"backwave_django{suffix}")
            for name in names or vars(module).get("__all__") or defined_in(module):
                if hasattr(module, name):  # Earlier releases lack some.
                    yield from describe(f"backwave{suffix}.{name}", getattr(module, name))
    options = import_module("backwave_django").JobType.options.__globals__["OptionValues"]
    yield from (f"option {name}" for name in options.__annotations__)
    yield from (f"job option {name}" for name in job_options())


def job_options():
    if find_spec(DECLARE) and find_spec(f"{DECLARE}.options"):
        return list(import_module(f"{DECLARE}.options").OPTIONS)
    # Earlier releases list them in the last overload.
    return list(inspect.signature(get_overloads(backwave_django.job)[-1]).parameters)[1:]


def commands():
    common = {action.dest for action in BaseCommand().create_parser("", "")._actions}
    for name in (name for name, app in get_commands().items() if app == "backwave_django"):
        yield f"command {name}"
        actions = load_command_class("backwave_django", name).create_parser("", name)._actions
        own = [each for each in actions if each.dest not in common and each.help != SUPPRESS]
        yield from (f"command {name} {flag}" for each in own for flag in each.option_strings)
        # Before Python 3.12, argparse calls an argument required that takes any number of values.
        required = sum(each.required and each.nargs != "*" for each in own)
        yield f"command {name} requires {required}"


def routes():
    for model, model_admin in admin.site._registry.items():
        if model._meta.app_label == "backwave":
            for route in model_admin.get_urls():
                shape = re.sub(r"<[^>]+>", "*", str(route.pattern))
                yield f"route {route.name} {model._meta.model_name}/{shape}"


def settings():
    """Yield the keys that the message about an unknown one names."""
    unknown = {"?": 1}
    is_first_release = "databases" in inspect.signature(conf.read).parameters
    for place, given in {
        "": unknown,
        "GROUPS.*.": {"GROUPS": {"default": unknown}},
        "RETRY.": {"RETRY": unknown},
        "RETENTION.": {"RETENTION": unknown},
    }.items():
        (problem, *_) = conf.read(given, **{"databases": ["default"]} if is_first_release else {})[
            1
        ]
        yield from (f"setting {place}{key}" for key in re.findall(r"[A-Z_]{4,}", problem.hint))


def main():
    models = apps.get_app_config("backwave").get_models()
    permissions = [code for model in models for code, _ in _get_all_permissions(model._meta)]
    lines = [*python_names(), *commands(), *routes(), *settings()]
    lines += [f"permission {code}" for code in permissions]
    Path("surface.txt").write_text("".join(f"{line}\n" for line in sorted(set(lines))))
