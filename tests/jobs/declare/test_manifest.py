import pytest

from backwave_django.core.errors import ConfigurationError
from backwave_django.jobs.declare import manifest
from backwave_django.jobs.declare.job_type import Declaration, JobType
from backwave_django.jobs.declare.manifest import ManifestChange


def send(
    order_id: int,
    note: "str" = "",  # noqa: UP037
    *more: int,
    urgent: bool = False,
    **extra: object,
) -> None:
    """Every kind of parameter."""


def of(code, wire_name="shop.send", **declared):
    return manifest.build_manifest([JobType(code, Declaration(wire_name=wire_name, **declared))])


def taking(*names, **declared):
    """The manifest of a function with these parameters, as they are written in a signature."""
    scope: dict[str, object] = {}
    exec(f"def body({', '.join(names)}): return None", {"__name__": __name__}, scope)  # noqa: S102
    return of(scope["body"], **declared)


def test_manifest_lists_the_fields_that_waiting_jobs_rely_on():
    found = of(send, queue="mail", version=2, aliases=("shop.mail", "a.send"))
    assert found == {
        "shop.send": {
            "queue": "mail",
            "version": 2,
            "aliases": ["a.send", "shop.mail"],
            "parameters": [
                "order_id: int",
                "note: 'str' = ...",
                "*more: int",
                "urgent: bool = ...",
                "**extra: object",
            ],
        }
    }


def test_its_text_has_a_line_for_each_wire_name_and_comes_back():
    found = {**of(send, "b.send"), **of(send, "a.send")}
    text = manifest.render_manifest(dict(sorted(found.items())))
    assert [line.split(":")[0].strip() for line in text.splitlines()[1:-1]] == [
        '"a.send"',
        '"b.send"',
    ]
    assert manifest.parse_manifest(text) == found
    assert manifest.parse_manifest(manifest.render_manifest({})) == {}


@pytest.mark.parametrize("text", ["", "[]", '{"a": 1}'])
def test_invalid_manifest_is_refused(text):
    with pytest.raises(ConfigurationError, match="job manifest"):
        manifest.parse_manifest(text)


def test_nothing_changed():
    assert manifest.diff_manifests(of(send), of(send)) == ()


def test_removed_name_breaks_unless_it_is_an_alias():
    gone = ManifestChange("shop.send", "removed: waiting jobs need this name as an alias", True)  # noqa: FBT003
    assert manifest.diff_manifests(of(send), {}) == (gone,)
    renamed = of(send, "shop.mail", aliases=("shop.send",))
    assert manifest.diff_manifests(of(send), renamed) == (
        ManifestChange("shop.mail", "new", is_breaking=False),
    )


def test_removed_alias_breaks_and_a_new_one_does_not():
    without, with_one = of(send), of(send, aliases=("shop.old",))
    assert manifest.diff_manifests(with_one, without) == (
        ManifestChange(
            "shop.send", "alias shop.old removed: waiting jobs need it", is_breaking=True
        ),
    )
    assert manifest.diff_manifests(without, with_one) == (
        ManifestChange("shop.send", "alias shop.old added", is_breaking=False),
    )


def test_an_alias_may_become_the_name_of_a_job_type_or_move_to_another():
    before = of(send, aliases=("shop.old",))
    moved = {**of(send), **of(send, "shop.other", aliases=("shop.old",))}
    assert [change.is_breaking for change in manifest.diff_manifests(before, moved)] == [False]
    renamed = of(send, "shop.old", aliases=("shop.send",))
    assert not any(change.is_breaking for change in manifest.diff_manifests(before, renamed))


@pytest.mark.parametrize(
    ("before", "after", "text", "is_breaking"),
    [
        (taking("a"), taking("a", queue="mail"), "queue changed from default to mail", False),
        (taking("a"), taking("a", "b"), "parameter b added", True),
        (taking("a"), taking("a", "b", version=2), "parameter b added", False),
        (taking("a"), taking("a", "b=1"), "parameter b = ... added", False),
        (taking("a"), taking("a", "*b"), "parameter *b added", False),
        (taking("a", "b"), taking("a"), "parameter b removed", True),
        (taking("a", "b"), taking("a", version=2), "parameter b removed", False),
        (taking("a", "*b"), taking("a"), "parameter *b removed", False),
        (taking("a: int"), taking("a: str"), "parameter a: int changed to a: str", False),
        (taking("a", version=2), taking("a"), "version lowered from 2 to 1", True),
    ],
)
def test_changes_are_named_and_breaking_ones_are_marked(before, after, text, is_breaking):
    assert manifest.diff_manifests(before, after) == (
        ManifestChange("shop.send", text, is_breaking),
    )


def test_function_with_kwargs_still_accepts_removed_parameters():
    found = manifest.diff_manifests(taking("a", "b"), taking("a", "**more"))
    assert [(change.text, change.is_breaking) for change in found] == [
        ("parameter **more added", False),
        ("parameter b removed", False),
    ]
