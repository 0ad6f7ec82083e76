"""`Serving` for asyncio: keeps an instance registered while an `async with` block runs."""

import asyncio
import threading
from concurrent.futures import Future
from types import TracebackType
from typing import Any, Self

from .. import serving as _threaded
from ..instance import Registration
from ..transport import Transport as _ThreadedTransport
from .transport import Transport

# Seconds for which a repeat waits for the event loop.
_LOOP_WAIT = 1.0


class Serving:
    """Asynchronous context manager that keeps an instance registered, as `hms_spine.serving.Serving` does.

    It uses the same thread, because a signal handler and a cancelled task can't wait for the event loop.
    """

    def __init__(self, transport: Transport, registration: Registration) -> None:
        """Creates the context manager. Called by `Spine.serving`."""
        self._serving = _threaded.Serving(_ThreadedTransport(transport._servers, transport._credential), registration)

    async def __aenter__(self) -> Self:
        loop = asyncio.get_running_loop()
        member = self._serving._begin(lambda: _is_running(loop))
        try:
            await _wait(member.registered, _threaded._START_TIME_MAX)
            member.check_start()
        except BaseException:
            self._serving._end()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        if member := self._serving._end():
            await _wait(member.left, _threaded._STOP_TIME_MAX)


async def _wait(future: Future[Any], seconds: float) -> None:
    await asyncio.wait([asyncio.wrap_future(future)], timeout=seconds)


def _is_running(loop: asyncio.AbstractEventLoop) -> bool:
    """False if the event loop hangs. Its process serves nobody then, and must not keep the instance alive."""
    has_run = threading.Event()
    try:
        loop.call_soon_threadsafe(has_run.set)
    except RuntimeError:
        return False
    return has_run.wait(_LOOP_WAIT)
