import json
from io import StringIO

import pytest
from django.core.management import call_command
from django.core.management.base import CommandError

from backwave_django.jobs.declare import manifest
from backwave_django.jobs.declare.registry import registry


@pytest.fixture
def path(tmp_path):
    return tmp_path / "jobs.json"


def run(path, *options):
    """Return what the command printed and its exit code."""
    out = StringIO()
    try:
        if options == ("--check",):
            call_command("backwave_preflight", f"--manifest={path}", stdout=out, no_color=True)
        else:
            call_command("backwave_manifest", f"--file={path}", *options, stdout=out, no_color=True)
    except SystemExit as end:
        return out.getvalue(), end.code
    return out.getvalue(), 0


def edit(path, change):
    """Change the committed manifest, as if the code had been another one."""
    found = json.loads(path.read_text(encoding="utf-8"))
    change(found)
    path.write_text(manifest.render_manifest(found), encoding="utf-8")


def test_it_writes_every_wire_name_and_then_finds_no_difference(path):
    out, code = run(path)
    assert code == 0
    assert "Job types: " in out
    assert set(json.loads(path.read_text(encoding="utf-8"))) == {
        each.wire_name for each in registry.all()
    }
    out, code = run(path, "--check")
    assert (out, code) == (f"{path} matches the code.\n", 0)


def test_a_check_without_a_file_says_how_to_make_one(path):
    with pytest.raises(CommandError, match="create it with `backwave_manifest`"):
        run(path, "--check")


def test_a_name_that_vanished_fails_the_check_and_is_not_written(path):
    run(path)

    def add(found):
        found["orders.gone"] = {"queue": "default", "version": 1, "aliases": [], "parameters": []}

    edit(path, add)
    before = path.read_text(encoding="utf-8")
    out, code = run(path, "--check")
    assert code == 1
    assert "!! orders.gone: removed: waiting jobs need this name as an alias" in out
    assert "Changes that break waiting jobs: 1." in out
    out, code = run(path)
    assert code == 1
    assert "was not written" in out
    assert path.read_text(encoding="utf-8") == before
    assert run(path, "--accept")[1] == 0
    assert run(path, "--check")[1] == 0


def test_a_harmless_change_fails_the_check_and_is_written(path):
    run(path)
    name = registry.all()[0].wire_name
    edit(path, lambda found: found.pop(name))
    out, code = run(path, "--check")
    assert code == 1
    assert f"   {name}: new" in out
    assert "differs from the code. Run `backwave_manifest`" in out
    assert run(path)[1] == 0
    assert run(path, "--check")[1] == 0


def test_an_alias_that_vanished_fails_the_check(path):
    run(path)
    name = registry.all()[0].wire_name
    edit(path, lambda found: found[name].update(aliases=["an.other.name"]))
    out, code = run(path, "--check")
    assert code == 1
    assert f"!! {name}: alias an.other.name removed" in out


def test_a_file_that_is_none_is_refused(path):
    path.write_text("[]", encoding="utf-8")
    with pytest.raises(CommandError, match="not an object of objects"):
        run(path)
    with pytest.raises(CommandError, match="cannot be read"):
        run(path.parent)


@pytest.mark.parametrize("encoding", ["utf-16", "utf-8-sig"])
def test_a_manifest_that_an_editor_saved_still_matches(path, encoding):
    run(path)
    text = path.read_text(encoding="utf-8").replace('"version": 1,', '"version": "1",')
    path.write_text(text, encoding, newline="\r\n")
    assert run(path, "--check")[1] == 0


@pytest.mark.parametrize("entry", [{"version": None}, {"aliases": "old"}, {"parameters": [1]}])
def test_a_wrong_value_in_the_manifest_is_named(path, entry):
    path.write_text(json.dumps({"shop.charge": entry}), encoding="utf-8")
    with pytest.raises(CommandError, match=f"{next(iter(entry))} of shop.charge=.*must be"):
        run(path, "--check")
