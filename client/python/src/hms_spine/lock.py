"""`Lock`: holds a lock of the registry while a `with` block runs."""

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from .message import Operation as _Operation
from .place import Held, Place
from .transport import Cut, Line, Transport


class Lock(Held):
    """Lock that this client has acquired. Threads renew and watch it. May be shared by threads."""

    def __init__(self, place: Place, fence: int, ended: threading.Event) -> None:
        """Wraps a place that is the first of its queue. `ended` is set when its renewals have ended."""
        super().__init__(place, fence)
        self._ended = ended

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lock is lost or released, for `timeout` seconds at most. Returns true if it is."""
        for seconds in self._waits(timeout):
            self._ended.wait(seconds)
        return not self.is_held


@contextmanager
def locked(transport: Transport, place: Place, timeout: float | None) -> Iterator[Lock]:
    """Acquires a lock for a `with` block. Called by `Spine.lock`."""
    owner_pid, ended = os.getpid(), threading.Event()
    lines: list[Line] = []

    def run(duty: _Operation[None], line: Line) -> None:
        try:
            with suppress(Cut):
                transport.run(duty, line)
        finally:
            ended.set()

    try:
        fence = transport.run(place.acquire(timeout))
        for duty in place._duties():
            lines.append(Line())
            threading.Thread(target=run, args=(duty, lines[-1]), name=f"hms_spine: {place.name}", daemon=True).start()
        yield Lock(place, fence, ended)
        if os.getpid() == owner_pid:
            place.check()
    finally:
        # In a forked worker, the lock and the connections belong to the parent process.
        if os.getpid() == owner_pid:
            try:
                transport.run(place.release())
            finally:
                for line in lines:
                    line.cut()
