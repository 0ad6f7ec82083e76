"""`Resolver` for asyncio: a cache of the instances of one service, which a task keeps up to date."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from types import TracebackType

from .. import split
from ..breaker import BreakerPolicy
from ..exceptions import SpineError, trouble_of
from ..instance import Instance
from ..service import Service
from ..watch import SplitWatch, Watch
from .transport import Transport


class Resolver:
    """Cache of the instances of one service, with a circuit breaker for each instance.

    A task keeps the cache up to date with blocking queries, so `lookup` sends no request. While no registry server can
    be reached, the last known instances remain in use. The circuit breakers count the calls made through `call`.

    The task starts at the first use, in the event loop that runs then. It ends with `close` or the `async with` block.
    """

    def __init__(self, transport: Transport, name: str, breaker: BreakerPolicy, datacenter: str | None = None) -> None:
        """Creates a resolver that follows `name` from its first use on. Called by `Spine.resolver`."""
        self._transport = transport
        self._service = Service(name, breaker)
        self._datacenter = datacenter
        self._follower: _Follower | None = None

    async def lookup(self, *, version: str | None = None) -> str:
        """Returns the URL of an instance that passes its checks and whose circuit breaker isn't open.

        The instance is chosen at random by weight. Raises `CircuitOpen` if there are instances and none can be called,
        `NotFound` if there are none, and `Unavailable` until the registry has returned a first list.
        """
        return (await self._loaded_service()).choose(version).url

    @asynccontextmanager
    async def call(self, *, version: str | None = None) -> AsyncIterator[str]:
        """Chooses an instance for an `async with` block that calls its URL. Raises the same exceptions as `lookup`.

        An exception that leaves the block counts as a failed call. Raise one for error responses too, for example with
        `raise_for_status` of an HTTP package.
        """
        with (await self._loaded_service()).call(version) as url:
            yield url

    async def instances(self) -> tuple[Instance, ...]:
        """Returns all instances, healthy or not."""
        return (await self._loaded_service()).instances()

    @property
    def trouble(self) -> SpineError | None:
        """Error of the last request to the registry; `None` if it succeeded.

        After an error, the instances may be out of date.
        """
        return self._service.trouble

    async def close(self) -> None:
        """Stops the updates. The last known instances are kept, and the next use starts the updates again."""
        if self._follower is not None:
            follower, self._follower = self._follower, None
            follower.task.cancel()
            with suppress(asyncio.CancelledError):
                await follower.task

    async def __aenter__(self) -> Resolver:
        self._running_follower()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        await self.close()

    async def _loaded_service(self) -> Service:
        await self._running_follower().has_result.wait()
        return self._service

    def _running_follower(self) -> _Follower:
        # The end of an event loop also ends its tasks. The next event loop needs a new one.
        if self._follower is None or self._follower.task.done():
            self._follower = _Follower(self._transport, self._service, self._datacenter)
        return self._follower


class _Follower:
    """Task that keeps a service up to date, and an event that is set after its first response or error."""

    def __init__(self, transport: Transport, service: Service, datacenter: str | None) -> None:
        # Both are created in the event loop that runs them, because Python 3.9 binds an event to a loop at once.
        self.has_result = asyncio.Event()
        self.task = asyncio.get_running_loop().create_task(self._run(transport, service, datacenter))

    async def _run(self, transport: Transport, service: Service, datacenter: str | None) -> None:
        watch = Watch(service.name, datacenter)
        split_task: asyncio.Task[None] | None = None
        try:
            while True:
                try:
                    response = await transport.request(watch.ask(time.monotonic()))
                    instances = watch.answered(response)
                    if split_task is None and not datacenter and split.could_matter(instances):
                        has_split = asyncio.get_running_loop().create_future()
                        split_task = asyncio.ensure_future(_follow_split(transport, service, has_split))
                        await asyncio.wait([has_split], timeout=split.FIRST_READ_MAX)
                    service.learn(instances, response.visibility, response.link_age)
                except Exception as error:
                    # Includes unexpected exceptions: `trouble` reports them, and the task tries again.
                    watch.failed()
                    service.lost(trouble_of(error))
                self.has_result.set()
                await asyncio.sleep(watch.pause(time.monotonic()))
        finally:
            self.has_result.set()
            if split_task is not None:
                split_task.cancel()
                await asyncio.wait([split_task])


async def _follow_split(transport: Transport, service: Service, has_result: asyncio.Future[None]) -> None:
    watch = SplitWatch(service.name)
    while True:
        try:
            service.learn_shares(watch.answered(await transport.request(watch.ask(time.monotonic()))))
        except Exception:
            # The last shares remain in use. The other task reports an outage.
            watch.failed()
        if not has_result.done():
            has_result.set_result(None)
        await asyncio.sleep(watch.pause(time.monotonic()))
