"""How much of real projects runs unchanged through ``backwave_django.celery``.

``python -m testproject.bench.celery_survey PACKAGE ...`` downloads each package as a wheel, reads
its source without running it, and judges each declaration of a task and each call by the options
that it uses. A file that ends in ``.whl`` is read where it is. Tests and migrations are left out.
"""

import ast
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from zipfile import ZipFile

from backwave_django.celery import CALL_OPTIONS, TASK_OPTIONS

CALLS = {"delay": None, "delay_on_commit": None, "apply_async": {*CALL_OPTIONS, "args", "kwargs"}}
CANVAS = {"s", "si", "signature", "subtask"}
SELF = {"self.request", "self.retry", "self.name", "self.max_retries"}
APPS = {"app", "celery_app", "celery", "current_app"}


def wheels(names: list[str], folder: str) -> Iterator[Path]:
    """Yield the wheel of each package."""
    for name in names:
        if name.endswith(".whl"):
            yield Path(name)
            continue
        target = Path(folder) / name
        command = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps"]
        subprocess.run([*command, "--only-binary=:all:", "--dest", target, name], check=True)
        yield from target.glob("*.whl")


def modules(wheel: Path) -> Iterator[ast.Module]:
    """Yield the modules of a wheel that mention Celery's tasks."""
    with ZipFile(wheel) as archive:
        for name in archive.namelist():
            path = Path(name)
            left_out = {"tests", "test", "migrations"} & set(path.parts)
            if path.suffix == ".py" and not left_out and not path.name.startswith("test"):
                yield ast.parse(archive.read(name))


def is_task(decorator: ast.expr) -> bool:
    """Tell whether this decorator declares a task."""
    called = decorator.func if isinstance(decorator, ast.Call) else decorator
    if isinstance(called, ast.Name):
        return called.id == "shared_task"
    if not isinstance(called, ast.Attribute) or called.attr != "task":
        return False
    return isinstance(called.value, ast.Name) and called.value.id in APPS


def constants(module: ast.Module) -> dict[str, ast.expr]:
    """Return what a module assigns at its top, by name."""
    assigned = [each for each in module.body if isinstance(each, ast.Assign)]
    return {ast.unparse(each.targets[0]): each.value for each in assigned}


def options(call: ast.expr, known: dict[str, ast.expr]) -> set[str]:
    """Return the options that a call names; ``**`` stands for those that only running it tells."""
    found = set()
    for keyword in call.keywords if isinstance(call, ast.Call) else []:
        found |= {keyword.arg} if keyword.arg else keys(keyword.value, known)
    return found


def keys(mapping: ast.expr, known: dict[str, ast.expr]) -> set[str]:
    """Return the keys of a dict that is written out, here or as a constant of the module."""
    if isinstance(mapping, ast.Name) and mapping.id in known:
        others = {name: value for name, value in known.items() if name != mapping.id}
        return keys(known[mapping.id], others)
    if not isinstance(mapping, ast.Dict):
        return {"**"}
    found = set()
    for key, value in zip(mapping.keys, mapping.values, strict=True):
        found |= keys(value, known) if key is None else {ast.unparse(key).strip("'")}
    return found


def declarations(module: ast.Module) -> Iterator[set[str]]:
    """Yield what is unsupported about each declaration of a task: nothing, where it works."""
    known = constants(module)
    for node in ast.walk(module):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            for decorator in filter(is_task, node.decorator_list):
                used = {
                    f"self.{each.attr}"
                    for each in ast.walk(node)
                    if isinstance(each, ast.Attribute)
                    and isinstance(each.value, ast.Name)
                    and each.value.id == "self"
                }
                yield options(decorator, known) - set(TASK_OPTIONS) | used - SELF


def calls(module: ast.Module) -> Iterator[set[str]]:
    """Yield what is unsupported about each call of a task."""
    constant = constants(module)
    for node in ast.walk(module):
        if not isinstance(node, ast.Call) or not isinstance(node.func, ast.Attribute):
            continue
        name = node.func.attr
        if name in CALLS:
            known = CALLS[name]
            yield set() if known is None else options(node, constant) - known
        elif name in CANVAS and ast.unparse(node.func.value) != "inspect":
            yield {f".{name}()"}


def main(names: list[str]) -> None:
    """Print one line for each package, and what keeps the rest from working."""
    totals, reasons = Counter[str](), Counter[str]()
    print(f"{'':44}{'declarations':>16}{'calls':>16}")
    with TemporaryDirectory() as folder:
        for wheel in wheels(names, folder):
            found = list(modules(wheel))
            counts = Counter[str]()
            for kind, judge in (("declarations", declarations), ("calls", calls)):
                for problems in (each for module in found for each in judge(module)):
                    counts[kind] += 1
                    counts[f"good {kind}"] += not problems
                    reasons.update(f"{kind}: {problem}" for problem in problems)
            totals += counts
            print(line(wheel.name.removesuffix(".whl"), counts))
    print(line("all", totals))
    for reason, count in reasons.most_common(15):
        print(f"{count:6} {reason}")


def line(name: str, counts: Counter[str]) -> str:
    """Return one line of the table."""
    shares = (f"{counts[f'good {kind}']} of {counts[kind]}" for kind in ("declarations", "calls"))
    return f"{name[:43]:44}" + "".join(f"{share:>16}" for share in shares)


if __name__ == "__main__":
    main(sys.argv[1:])
