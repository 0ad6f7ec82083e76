"""Finds the calls of the client that no test makes. A call is a public method of a class in `consul.api`."""

import inspect
import sys
import threading
from collections.abc import Iterator
from types import CodeType, FrameType

_entered: set[CodeType] = set()


def record() -> None:
    """Records each function that is entered from now on."""

    def trace(frame: FrameType, _event: str, _argument: object) -> None:
        _entered.add(frame.f_code)

    sys.settrace(trace)
    threading.settrace(trace)


def unused() -> Iterator[str]:
    """Yields the names of the calls that weren't made since `record`."""
    for name, module in list(sys.modules.items()):
        if name.startswith("consul.api."):
            yield from _unused_in(module, name)


def _unused_in(parent: object, module: str) -> Iterator[str]:
    for name, member in vars(parent).items():
        if name.startswith("_") or getattr(member, "__module__", None) != module:
            continue
        if inspect.isclass(member):
            yield from _unused_in(member, module)
        elif inspect.isfunction(member) and member.__code__ not in _entered:
            yield member.__qualname__
