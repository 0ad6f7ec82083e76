"""Functions that wait for a condition, with a deadline. The tests use them instead of fixed pauses."""

import threading
import time
from collections.abc import Callable

_TIMEOUT = 30.0
_PAUSE = 0.005


def until(condition: Callable[[], object]) -> None:
    """Waits until the condition is true. Fails after the deadline."""
    deadline = time.monotonic() + _TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"the condition is still false after {_TIMEOUT:g} s"
        threading.Event().wait(_PAUSE)


def gives(call: Callable[[], object]) -> str:
    """Returns the result of a call as text, or the name of the exception that it raises. For use in conditions."""
    try:
        return str(call())
    except Exception as error:
        return type(error).__name__
