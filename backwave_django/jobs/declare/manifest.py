"""The job manifest: every job name with its queue and parameters, as a file to be committed.

A change that affects waiting jobs then shows in a diff, and a change that would break them can be
refused before the release.
"""

import inspect
import json
import re
from collections.abc import Iterable, Iterator, Mapping, Set
from typing import Any, Final, NamedTuple

from backwave_django.core.errors import ConfigurationError, InvalidOption
from backwave_django.core.settings.validators import integer_validator, invalid_value_error
from backwave_django.jobs.declare.job_type import JobType, get_typed_arguments
from backwave_django.jobs.payload.annotations import read_annotation
from backwave_django.jobs.payload.documents import read_json

#: The entry of one job name: queue, version, aliases, parameters and their classes.
type ManifestEntry = dict[str, Any]

_HAS_DEFAULT_SUFFIX: Final = " = ..."
_VARIADIC_PREFIXES: Final[dict[object, str]] = {
    inspect.Parameter.VAR_POSITIONAL: "*",
    inspect.Parameter.VAR_KEYWORD: "**",
}


class ManifestChange(NamedTuple):
    """One difference between the job types in the code and the committed manifest file.

    ``is_breaking`` is true if the difference would make waiting jobs fail.
    """

    wire_name: str
    text: str
    is_breaking: bool


def build_manifest(job_types: Iterable[JobType[Any, Any]]) -> dict[str, ManifestEntry]:
    """Build the manifest of ``job_types``.

    It has one entry per job name, sorted by name.
    """
    manifest = {job_type.wire_name: _build_entry(job_type) for job_type in job_types}
    return dict(sorted(manifest.items()))


def render_manifest(manifest: Mapping[str, ManifestEntry]) -> str:
    """Return the contents of the manifest file: JSON with one job name per line."""
    lines = [f"  {json.dumps(name)}: {json.dumps(entry)}" for name, entry in manifest.items()]
    return "{\n" + ",\n".join(lines) + "\n}\n" if lines else "{}\n"


def parse_manifest(text: str | bytes) -> dict[str, ManifestEntry]:
    """Parse the contents of a manifest file.

    Raises ``ConfigurationError`` if they are invalid.
    """
    recreate_hint = "Create it again with `backwave_manifest`."
    try:
        manifest = read_json(text, option="manifest")
    except InvalidOption as error:
        raise ConfigurationError(f"The job manifest is {error.hint}.") from None
    if not isinstance(manifest, dict) or not all(
        isinstance(raw_entry, dict) for raw_entry in manifest.values()
    ):
        raise ConfigurationError("The job manifest is not an object of objects.", recreate_hint)
    try:
        return {
            name: {
                key: _validate_entry_field(key, value, f"{key} of {name}")
                for key, value in entry.items()
            }
            for name, entry in manifest.items()
        }
    except InvalidOption as error:
        raise ConfigurationError(f"The job manifest has {error}.", recreate_hint) from None


def _validate_entry_field(key: str, value: object, field_path: str) -> object:
    if key == "version":
        return integer_validator()(value, field_path)
    if key == "classes":
        if not isinstance(value, dict):
            raise invalid_value_error(field_path, value, "an object")
        for name, fields in value.items():
            _validate_entry_field("parameters", fields, f"{name} in the {field_path}")
    is_string_list = isinstance(value, list) and all(isinstance(item, str) for item in value)
    if key in {"aliases", "parameters"} and not is_string_list:
        raise invalid_value_error(field_path, value, "a list of strings")
    return value


def diff_manifests(
    committed: Mapping[str, ManifestEntry], current: Mapping[str, ManifestEntry]
) -> tuple[ManifestChange, ...]:
    """Return how the ``current`` manifest differs from the ``committed`` one.

    The changes are sorted by job name.
    """
    aliases = {alias: name for name, entry in current.items() for alias in entry["aliases"]}
    differences: list[ManifestChange] = []
    for name, before in committed.items():
        after = current.get(aliases.get(name, name))
        if after is None:
            differences.append(
                ManifestChange(
                    name, "removed: waiting jobs need this name as an alias", is_breaking=True
                )
            )
        else:
            differences.extend(_iter_entry_changes(name, before, after))
            differences.extend(
                _iter_alias_changes(
                    name, before, after, current_names=current.keys() | aliases.keys()
                )
            )
    differences.extend(
        ManifestChange(name, "new", is_breaking=False) for name in current if name not in committed
    )
    return tuple(sorted(differences))


def _build_entry(job_type: JobType[Any, Any]) -> ManifestEntry:
    entry: ManifestEntry = {
        "queue": job_type.queue,
        "version": job_type.version,
        "aliases": sorted(job_type.aliases),
        "parameters": [
            _format_parameter(p) for p in job_type.parameters.signature.parameters.values()
        ],
    }
    if rule := job_type.unique:
        entry["unique"] = "debounce" if rule.debounce else rule.if_duplicate.value
    parameters = job_type.parameters.signature.parameters
    if classes := get_typed_arguments(job_type).describe_classes(parameters):
        entry["classes"] = classes
    return entry


def _format_parameter(parameter: inspect.Parameter) -> str:
    text = _VARIADIC_PREFIXES.get(parameter.kind, "") + parameter.name
    if parameter.annotation is not inspect.Parameter.empty:
        # The address of a validator differs in each process.
        annotation = inspect.formatannotation(read_annotation(parameter))
        text += re.sub(r" at 0x\w+", "", f": {annotation}")
    return text if parameter.default is inspect.Parameter.empty else text + _HAS_DEFAULT_SUFFIX


def _iter_entry_changes(
    name: str, before: ManifestEntry, after: ManifestEntry
) -> Iterator[ManifestChange]:
    for key in ("queue", "unique"):
        if before.get(key) != after.get(key):
            description = f"{key} changed from {before.get(key)} to {after.get(key)}"
            yield ManifestChange(name, description, is_breaking=False)
    if before.get("version", 1) > after["version"]:
        description = f"version lowered from {before['version']} to {after['version']}"
        yield ManifestChange(name, description, is_breaking=True)
    has_new_version = after["version"] > before.get("version", 1)
    for text, is_breaking in _iter_argument_changes(before, after):
        # With a new version, upcasters can convert the old arguments.
        yield ManifestChange(name, text, is_breaking=is_breaking and not has_new_version)


def _iter_argument_changes(
    before: ManifestEntry, after: ManifestEntry
) -> Iterator[tuple[str, bool]]:
    """Yield each change to the parameters and their classes, and whether it breaks old jobs."""
    yield from _iter_parameter_changes(
        "parameter ", before.get("parameters", ()), after["parameters"]
    )
    new: dict[str, list[str]] = after.get("classes", {})
    old = before.get("classes", {})
    yield from ((f"class {cls} removed", True) for cls in old.keys() - new.keys())
    yield from ((f"class {cls} added", False) for cls in new.keys() - old.keys())
    for cls in old.keys() & new.keys():
        yield from _iter_parameter_changes(f"{cls}.", old[cls], new[cls])


def _iter_alias_changes(
    name: str, before: ManifestEntry, after: ManifestEntry, *, current_names: Set[str]
) -> Iterator[ManifestChange]:
    """Yield a change for each added or removed alias.

    Removing an alias breaks the jobs that are stored under it.
    """
    for alias in sorted({*before.get("aliases", ())} - current_names):
        description = f"alias {alias} removed: waiting jobs need it"
        yield ManifestChange(name, description, is_breaking=True)
    for alias in sorted({*after["aliases"]} - {name, *before.get("aliases", ())}):
        yield ManifestChange(name, f"alias {alias} added", is_breaking=False)


def _iter_parameter_changes(
    prefix: str, before: Iterable[str], after: Iterable[str]
) -> Iterator[tuple[str, bool]]:
    """Yield each added, removed or modified parameter or field, and whether it breaks old jobs."""
    old, new = map(_map_name_to_parameter_string, (before, after))
    takes_var_keyword = any(text.startswith("**") for text in new.values())
    for name in old.keys() - new.keys():
        # A removal breaks nothing if ``**kwargs`` takes the stored argument. Removing ``*args`` or
        # ``**kwargs`` itself does not count as breaking either.
        yield f"{prefix}{old[name]} removed", not (takes_var_keyword or name.startswith("*"))
    for name in new.keys() - old.keys():
        is_optional = new[name].endswith(_HAS_DEFAULT_SUFFIX) or name.startswith("*")
        yield f"{prefix}{new[name]} added", not is_optional
    for name in old.keys() & new.keys():
        if old[name] != new[name]:
            yield f"{prefix}{old[name]} changed to {new[name]}", False


def _map_name_to_parameter_string(parameters: Iterable[str]) -> dict[str, str]:
    """Map the name of each parameter to its whole text, such as ``"n"`` to ``"n: int = ..."``."""
    return {
        formatted.removesuffix(_HAS_DEFAULT_SUFFIX).partition(":")[0]: formatted
        for formatted in parameters
    }
