"""The job manifest: every wire name with its queue and parameters, as a file to be committed.

A change that affects waiting jobs then shows in a diff, and a change that would break them can be
refused before the release.
"""

import inspect
import json
from collections.abc import Iterable, Iterator, Mapping, Set
from typing import Any, Final, NamedTuple, TypeAlias

from backwave_django.core.errors import ConfigurationError, InvalidOption
from backwave_django.core.settings.validators import refusal, whole
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.payload.documents import read_json

#: The entry of one wire name: queue, version, aliases and parameters.
Entry: TypeAlias = "dict[str, Any]"

_OPTIONAL: Final = " = ..."
_STARS: Final[dict[object, str]] = {
    inspect.Parameter.VAR_POSITIONAL: "*",
    inspect.Parameter.VAR_KEYWORD: "**",
}


class Change(NamedTuple):
    """One difference between the job types in the code and the committed manifest file.

    ``breaks`` is true if the difference would make waiting jobs fail.
    """

    wire_name: str
    text: str
    breaks: bool


def entries(job_types: Iterable[JobType[Any, Any]]) -> dict[str, Entry]:
    """Return the manifest of ``job_types``: one entry for each wire name, sorted by name."""
    described = {each.wire_name: _entry(each) for each in job_types}
    return dict(sorted(described.items()))


def render(manifest: Mapping[str, Entry]) -> str:
    """Return the manifest as the text of its file: JSON with one wire name a line."""
    lines = [f"  {json.dumps(name)}: {json.dumps(entry)}" for name, entry in manifest.items()]
    return "{\n" + ",\n".join(lines) + "\n}\n" if lines else "{}\n"


def parse(text: str | bytes) -> dict[str, Entry]:
    """Parse the text of a manifest file. Raises ``ConfigurationError`` if it is invalid."""
    again = "Create it again with `backwave_manifest`."
    try:
        found = read_json(text, option="manifest")
    except InvalidOption as error:
        raise ConfigurationError(f"The job manifest is {error.hint}.") from None
    if not isinstance(found, dict) or not all(isinstance(each, dict) for each in found.values()):
        raise ConfigurationError("The job manifest is not an object of objects.", again)
    try:
        return {
            name: {key: _field(key, value, f"{key} of {name}") for key, value in entry.items()}
            for name, entry in found.items()
        }
    except InvalidOption as error:
        raise ConfigurationError(f"The job manifest has {error}.", again) from None


def _field(key: str, value: object, place: str) -> object:
    if key == "version":
        return whole()(value, place)
    is_texts = isinstance(value, list) and all(isinstance(each, str) for each in value)
    if key in {"aliases", "parameters"} and not is_texts:
        raise refusal(place, value, "a list of texts")
    return value


def changes(committed: Mapping[str, Entry], now: Mapping[str, Entry]) -> tuple[Change, ...]:
    """Return how the current manifest, ``now``, differs from ``committed``, sorted by wire name."""
    aliases = {alias: name for name, entry in now.items() for alias in entry["aliases"]}
    found: list[Change] = []
    for name, before in committed.items():
        after = now.get(aliases.get(name, name))
        if after is None:
            found.append(
                Change(name, "removed: waiting jobs need this name as an alias", breaks=True)
            )
        else:
            found.extend(_differences(name, before, after))
            found.extend(_alias_changes(name, before, after, names=now.keys() | aliases.keys()))
    found.extend(Change(name, "new", breaks=False) for name in now if name not in committed)
    return tuple(sorted(found))


def _entry(job_type: JobType[Any, Any]) -> Entry:
    entry: Entry = {
        "queue": job_type.queue,
        "version": job_type.version,
        "aliases": sorted(job_type.aliases),
        "parameters": [_parameter(p) for p in job_type.parameters.signature.parameters.values()],
    }
    if rule := job_type.unique:
        entry["unique"] = "debounce" if rule.debounce else rule.if_duplicate.value
    return entry


def _parameter(parameter: inspect.Parameter) -> str:
    text = _STARS.get(parameter.kind, "") + parameter.name
    if parameter.annotation is not inspect.Parameter.empty:
        text += f": {inspect.formatannotation(parameter.annotation)}"
    return text if parameter.default is inspect.Parameter.empty else text + _OPTIONAL


def _differences(name: str, before: Entry, after: Entry) -> Iterator[Change]:
    for key in ("queue", "unique"):
        if before.get(key) != after.get(key):
            text = f"{key} changed from {before.get(key)} to {after.get(key)}"
            yield Change(name, text, breaks=False)
    if before.get("version", 1) > after["version"]:
        text = f"version lowered from {before['version']} to {after['version']}"
        yield Change(name, text, breaks=True)
    if before.get("parameters") != after["parameters"]:
        raised = after["version"] > before.get("version", 1)
        yield from _parameter_changes(name, before, after, has_new_version=raised)


def _alias_changes(name: str, before: Entry, after: Entry, *, names: Set[str]) -> Iterator[Change]:
    """Yield the added and removed aliases. A removal breaks the jobs stored under that alias."""
    for alias in sorted({*before.get("aliases", ())} - names):
        text = f"alias {alias} removed: waiting jobs need it"
        yield Change(name, text, breaks=True)
    for alias in sorted({*after["aliases"]} - {name, *before.get("aliases", ())}):
        yield Change(name, f"alias {alias} added", breaks=False)


def _parameter_changes(
    name: str, before: Entry, after: Entry, *, has_new_version: bool
) -> Iterator[Change]:
    """Yield the changes of parameters. A raised version makes them safe, through upcasters."""
    old, new = _by_name(before.get("parameters", ())), _by_name(after["parameters"])
    takes_any = any(text.startswith("**") for text in new.values())
    for parameter in old.keys() - new.keys():
        breaks = not (has_new_version or takes_any or old[parameter].startswith("*"))
        yield Change(name, f"parameter {old[parameter]} removed", breaks=breaks)
    for parameter in new.keys() - old.keys():
        needed = not new[parameter].endswith(_OPTIONAL) and not new[parameter].startswith("*")
        yield Change(
            name, f"parameter {new[parameter]} added", breaks=needed and not has_new_version
        )
    for parameter in old.keys() & new.keys():
        if old[parameter] != new[parameter]:
            text = f"parameter {old[parameter]} changed to {new[parameter]}"
            yield Change(name, text, breaks=False)


def _by_name(parameters: Iterable[str]) -> dict[str, str]:
    return {text.removesuffix(_OPTIONAL).partition(":")[0]: text for text in parameters}
