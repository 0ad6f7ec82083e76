"""Functions for the tests of both Python clients: the report, and checks that wait for the server."""

import threading
import time
import traceback
from collections.abc import Callable
from typing import Any

#: Time limit in seconds for an immediate reaction of the server. Generous, for machines under load.
SOON = 10.0
#: Seconds for which a blocking query must stay blocked after unrelated writes. A wrong wake-up takes only milliseconds.
QUIET = 0.7


class Report:
    """Runs tests, and prints `ok NAME`, or `FAIL NAME` and the reason, for each."""

    def __init__(self) -> None:
        self.failed = 0

    def check(self, name: str, run: Callable[[], None]) -> None:
        """Runs one test. It fails if it raises an exception."""
        try:
            run()
        except Exception as error:  # noqa: BLE001 a test may raise any exception
            self.failed += 1
            frame = traceback.extract_tb(error.__traceback__)[-1]
            print(f"FAIL {name} line {frame.lineno}: {frame.line}: {type(error).__name__}: {error}", flush=True)
        else:
            print(f"ok {name}", flush=True)


def eventually(what: str, condition: Callable[[], Any]) -> Any:
    """Waits until `condition` returns a true value, and returns that value. Fails after `SOON` seconds."""
    deadline = time.monotonic() + SOON
    while time.monotonic() < deadline:
        if value := condition():
            return value
        time.sleep(0.05)
    raise AssertionError(f"this did not happen within {SOON} s: {what}")


def raises(kind: type[Exception], text: str, call: Callable[[], Any]) -> None:
    """Checks that `call` raises `kind` with `text` in its message."""
    try:
        result = call()
    except kind as error:
        assert text in str(error), f"{text!r} is not in {error!r}"
    else:
        raise AssertionError(f"returned {result!r} instead of raising {kind.__name__}")


def wakes_only_for(
    query: Callable[..., tuple[str, Any]],
    elsewhere: Callable[[], Any],
    here: Callable[[], Any],
) -> Any:
    """Checks that the write `here` wakes a blocking query, and that the writes `elsewhere` don't.

    `query(index=…, wait=…)` must not share a connection with the two writers. Returns the value in its last response.
    """
    index_before, _ = query()
    responses: list[tuple[str, Any]] = []
    blocked = threading.Thread(target=lambda: responses.append(query(index=index_before, wait="30s")), daemon=True)
    blocked.start()
    elsewhere()
    blocked.join(QUIET)
    assert blocked.is_alive(), f"woken by an unrelated write: index {index_before}, then {responses}"
    here()
    blocked.join(SOON)
    assert not blocked.is_alive(), "not woken by a related write"
    index_after, value = responses[0]
    assert int(index_after) > int(index_before), f"woken with index {index_after} after {index_before}"
    return value
