"""Generates small canvases as plain values, and says what each should do.

A *shape* is a list whose first item is its kind:

- ``["task", name, options]`` returns its name and its arguments, and ``["fail", ...]`` raises.
- ``["replace", name, options, shape]`` replaces itself with another shape.
- ``["chain", ...]``, ``["pipe", ...]`` and ``["group", ...]`` have shapes. A pipe is a chain
  that is written with ``|``.
- ``["chord", body, ...]`` has its body, and then its members.

Celery flattens some nested groups, so only the values of a result and their order must be right.
"""

import re
from itertools import count
from random import Random  # noqa: TID251 - seeded

MAX_DEPTH = 3
#: Stands for the result of a shape that fails.
FAILED = None


def generate(seed, *, is_mended=False):
    """Return the shape of a seed. At most one of its tasks fails, and none if it ``is_mended``."""
    random = Random(seed)  # noqa: S311
    numbers = count()
    failing = random.randrange(6) if random.random() < 0.4 else None

    def task(kind, *more):
        number = next(numbers)
        # Priorities vary the order in which the members of a group end.
        options = {
            "priority": random.choice([0, 9]),
            "link": random.random() < 0.2,
            "immutable": random.random() < 0.15,
        }
        fails = kind == "task" and number == failing and not is_mended
        return ["fail" if fails else kind, f"t{number}", options, *more]

    def shape(depth):
        weights = {"task": 3 * depth, "replace": 1.5, "chain": 1, "pipe": 2, "group": 2, "chord": 2}
        (kind,) = random.choices(list(weights), list(weights.values()))
        if kind == "task" or depth == MAX_DEPTH:
            return task("task")
        if kind == "replace":
            return task(kind, shape(max(depth - 1, 0) if random.random() < 0.3 else depth))
        (size,) = random.choices([1, 2, 3], [1.5, 6, 2.5])
        size = min(size, 2) + 1 if kind == "chord" else size
        return [kind, *(shape(depth + 1) for _ in range(size))]

    return shape(0)


def describe(shape):
    """Return a shape as one would write it."""
    kind, *parts = shape
    if kind in {"task", "fail", "replace"}:
        name, options, *replacement = parts
        text = f"{name}!" if kind == "fail" else name
        text += ".si" if options["immutable"] else ""
        text += "+link" if options["link"] else ""
        return f"{text}->({describe(*replacement)})" if replacement else text
    texts = [describe(part) for part in parts]
    if kind == "chord":
        return f"chord([{', '.join(texts[1:])}], {texts[0]})"
    return f"({' | '.join(texts)})" if kind == "pipe" else f"{kind}({', '.join(texts)})"


def flatten(text):
    """Return a result without the brackets of its lists."""
    return re.sub(r"[\[\]]", "", text)


def predict(shape, argument, calls):
    """Return the flattened result of a shape, or ``FAILED``. Add what should run to ``calls``."""
    kind, *parts = shape
    if kind in {"task", "fail", "replace"}:
        return _predict_task(shape, argument, calls)
    if kind == "group":
        values = [predict(part, argument, calls) for part in parts]
        return FAILED if FAILED in values else ",".join(values)
    for step in [["group", *parts[1:]], parts[0]] if kind == "chord" else parts:
        if (argument := predict(step, argument, calls)) is FAILED:
            break
    return argument


def _predict_task(shape, argument, calls):
    kind, name, options, *replacement = shape
    if kind == "fail":
        return FAILED
    calls.append(f"{name}({'' if options['immutable'] else argument})")
    value = predict(*replacement, "", calls) if replacement else calls[-1]
    if options["link"] and value is not FAILED:
        calls.append(f"link of {name}({value})")
    return value


def judge(shape, observed):
    """Return "right", "shuffled", "wrong", "stuck" or "refused" for what a side has observed.

    A shuffled canvas is right but for the order of a group's results, as also happens on Redis.
    """
    calls = []
    value = predict(shape, "", calls)
    if observed["refusals"]:
        return "refused"
    if observed["result"] == "pending":
        return "stuck"
    expected = ["failed" if value is FAILED else value, *calls]
    actual = [observed["result"], *observed["calls"]]
    if bool(observed["errbacks"]) == (value is FAILED):
        for verdict, normalize in (("right", flatten), ("shuffled", _list_names)):
            if sorted(map(normalize, actual)) == sorted(map(normalize, expected)):
                return verdict
    return "wrong"


def _list_names(text):
    return sorted(re.findall(r"\w+", text))
