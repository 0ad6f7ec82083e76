"""`Lock` for asyncio: holds a lock of the registry while an `async with` block runs."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from ..place import Held, Place
from .transport import Transport

# An event loop keeps only weak references to its tasks.
_RELEASING: set[asyncio.Task[None]] = set()


class Lock(Held):
    """Lock that this client has acquired. A task renews it, so the block must not keep the event loop from running."""

    def __init__(self, place: Place, fence: int, renewing: asyncio.Task[None]) -> None:
        """Wraps a place that is the first of its queue, and the task that renews it."""
        super().__init__(place, fence)
        self._renewing = renewing

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lock is lost or released, for `timeout` seconds at most. Returns true if it is."""
        for seconds in self._waits(timeout):
            if (await asyncio.wait([self._renewing], timeout=seconds))[0]:
                return True
        return not self.is_held


@asynccontextmanager
async def locked(transport: Transport, place: Place, timeout: float | None) -> AsyncIterator[Lock]:
    """Acquires a lock for an `async with` block. Called by `Spine.lock`."""
    owner_pid, renewing = os.getpid(), None
    try:
        fence = await transport.run(place.acquire(timeout))
        renewing = asyncio.get_running_loop().create_task(_hold(transport, place))
        yield Lock(place, fence, renewing)
        if os.getpid() == owner_pid:
            place.check()
    finally:
        # In a forked worker, the lock belongs to the parent process.
        if os.getpid() == owner_pid:
            if renewing is not None:
                renewing.cancel()
            # anyio cancels each further `await` of a cancelled task. The next holder would wait for the whole TTL.
            releasing = asyncio.ensure_future(transport.run(place.release()))
            _RELEASING.add(releasing)
            releasing.add_done_callback(_RELEASING.discard)
            # The task starts later, and the lock must not count as held meanwhile.
            place._lose("it was released")
            await asyncio.shield(releasing)


async def _hold(transport: Transport, place: Place) -> None:
    """Runs the duties of a holder until the lock is lost."""
    tasks = [asyncio.create_task(transport.run(duty)) for duty in place._duties()]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
