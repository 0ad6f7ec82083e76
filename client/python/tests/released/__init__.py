"""Names of the releases, one file each. Record a release once, from its own source:

    PYTHONPATH=RELEASE/client/python/src python tests/released/__init__.py > tests/released/VERSION.txt
"""

from __future__ import annotations

import ast
import importlib
import inspect
import pkgutil
from collections.abc import Iterator
from types import ModuleType

import hms_spine


def names() -> dict[str, str]:
    """Returns each name of the package that has no underscore, with its parameters or its kind."""
    found = pkgutil.walk_packages(hms_spine.__path__, "hms_spine.")
    modules = [hms_spine, *(importlib.import_module(module.name) for module in found if "._" not in module.name)]
    return dict(sorted(row for module in modules for row in _of_module(module)))


def _of_module(module: ModuleType) -> Iterator[tuple[str, str]]:
    # Programs also import a name from a module that has only imported it. Those of other packages don't count.
    foreign = {
        (alias.asname or alias.name).partition(".")[0]
        for node in ast.parse(inspect.getsource(module)).body
        if isinstance(node, ast.Import) or (isinstance(node, ast.ImportFrom) and not node.level)
        for alias in node.names
    }
    for name, value in vars(module).items():
        if name.startswith("_") or name in foreign:
            continue
        yield f"{module.__name__}.{name}", _describe(value)
        if isinstance(value, type):
            # Under the class's own name, so that its members are listed once.
            yield from ((f"{value.__module__}.{value.__name__}.{member}", kind) for member, kind in _of_class(value))


def _of_class(cls: type) -> Iterator[tuple[str, str]]:
    members = {}
    for base in reversed([base for base in cls.__mro__ if base.__module__.startswith("hms_spine")]):
        nodes = ast.walk(ast.parse(inspect.getsource(base)))
        assigned = [node.attr for node in nodes if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)]
        members.update(dict.fromkeys([*assigned, *vars(base).get("__annotations__", ())], "value"))
        members.update({name: _describe(getattr(cls, name)) for name in vars(base) if not name.startswith("_")})
    return ((name, kind) for name, kind in members.items() if not name.startswith("_"))


def _describe(value: object) -> str:
    """Describes a function or a class as `def(a, b=, *c=)`: `=` follows an optional name, and `*` marks a keyword."""
    if isinstance(value, type):
        value = inspect.getattr_static(value, "__init__")
        if not getattr(value, "__module__", "").startswith("hms_spine"):
            return "class"
    if not (inspect.isfunction(value) or inspect.ismethod(value)):
        return "value"
    parameters = [
        "*" * (each.kind is each.KEYWORD_ONLY) + each.name + "=" * (each.default is not each.empty)
        for each in inspect.signature(value).parameters.values()
    ]
    return f"{'async' if inspect.iscoroutinefunction(value) else 'def'}({', '.join(parameters)})"


if __name__ == "__main__":
    for row in names().items():
        print(*row)
