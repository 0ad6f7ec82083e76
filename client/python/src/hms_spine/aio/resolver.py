"""`Resolver` for asyncio: a cache of the instances of one service, which a task keeps up to date."""

import asyncio
import time
import weakref
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from types import TracebackType
from typing import Self

from .. import split
from .._follow import Following as _Following
from .._follow import first_wait as _first_wait
from .._process import PerProcess as _PerProcess
from ..breaker import BreakerPolicy
from ..exceptions import SpineError
from ..instance import Instance
from ..service import Service
from ..watch import SplitWatch
from .transport import Transport


class Resolver:
    """Cache of the instances of one service, with a circuit breaker for each instance.

    A task keeps the cache up to date with blocking queries, so `lookup` sends no request. While no registry server can
    be reached, the last known instances remain in use. The circuit breakers count the calls made through `call`.

    Each event loop starts its own task at its first use. That ends with `close` or the `async with` block in the same
    loop, with the loop, or when the resolver is dropped.
    """

    def __init__(self, transport: Transport, name: str, breaker: BreakerPolicy, datacenter: str | None = None) -> None:
        """Creates a resolver that follows `name` from its first use on. Called by `Spine.resolver`."""
        self._transport = transport
        self._service = Service(name, breaker)
        self._datacenter = datacenter
        self._followers = _PerProcess(dict[asyncio.AbstractEventLoop, _Follower])
        weakref.finalize(self, _cancel, self._followers).atexit = False

    async def lookup(self, *, version: str | None = None) -> str:
        """Returns the URL of an instance that passes its checks and whose circuit breaker isn't open.

        The instance is chosen at random by weight. Raises `CircuitOpen` if there are instances and none can be called,
        `NotFound` if there are none, and `Unavailable` until the registry has returned a first list.
        """
        return (await self._loaded_service()).choose(version).url

    @asynccontextmanager
    async def call(self, *, version: str | None = None) -> AsyncIterator[str]:
        """Chooses an instance for an `async with` block that calls its URL. Raises the same exceptions as `lookup`.

        An exception that leaves the block counts as a failed call, unless it has a status of 4xx. So does a timeout
        around the block. Raise an exception for error responses, for example with `raise_for_status`.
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
        if follower := self._followers.get().pop(asyncio.get_running_loop(), None):
            follower.task.cancel()
            with suppress(asyncio.CancelledError):
                await follower.task

    async def __aenter__(self) -> Self:
        self._running_follower()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        await self.close()

    async def _loaded_service(self, timeout: float | None = None) -> Service:
        has_result = self._running_follower().has_result
        if not has_result.is_set():
            with suppress(TimeoutError):
                await asyncio.wait_for(has_result.wait(), _first_wait(self._service, timeout))
            if self._service._has_list:
                has_result.set()
        return self._service

    def _running_follower(self) -> _Follower:
        followers, loop = self._followers.get(), asyncio.get_running_loop()
        follower = followers.get(loop)
        if follower is None or follower.task.done():
            # Loops in other threads change the dictionary too.
            for other in list(followers):
                if not other.is_running() and (stopped := followers.pop(other, None)):
                    stopped.cancel()
            follower = followers[loop] = _Follower(self._transport, self._service, self._datacenter)
        return follower


def _cancel(followers: _PerProcess[dict[asyncio.AbstractEventLoop, _Follower]]) -> None:
    for follower in (followers.peek() or {}).values():
        follower.cancel()


class _Follower:
    """Task that keeps a service up to date, and an event that is set after its first response or error."""

    def __init__(self, transport: Transport, service: Service, datacenter: str | None) -> None:
        self.has_result = asyncio.Event()
        self.task = asyncio.get_running_loop().create_task(self._run(transport, service, datacenter))

    def cancel(self) -> None:
        # Its event loop may be closed, or run in another thread.
        with suppress(RuntimeError):
            self.task.get_loop().call_soon_threadsafe(self.task.cancel)

    async def _run(self, transport: Transport, service: Service, datacenter: str | None) -> None:
        following = _Following(service, datacenter)
        split_task: asyncio.Task[None] | None = None
        try:
            while True:
                try:
                    answer = await transport.request(following.ask())
                    instances = following.decode(answer)
                    if split_task is None and following.needs_split(instances):
                        has_split = asyncio.get_running_loop().create_future()
                        split_task = asyncio.ensure_future(_follow_split(transport, service, has_split))
                        await asyncio.wait([has_split], timeout=split.FIRST_READ_MAX)
                    following.learn(answer, instances)
                except Exception as error:
                    following.failed(error)
                self.has_result.set()
                await asyncio.sleep(following.pause())
        finally:
            self.has_result.set()
            if split_task is not None:
                split_task.cancel()
                await asyncio.wait([split_task])


async def _follow_split(transport: Transport, service: Service, has_result: asyncio.Future[None]) -> None:
    watch = SplitWatch(service.name)
    while True:
        try:
            response = await transport.request(watch.ask(time.monotonic()))
            subsets = None
            if split.has_split(response):
                subsets = await transport.request(split.subsets_request(service.name))
            service.learn_shares(watch.answered(response, subsets))
        except Exception:
            # The last shares remain in use. The other task reports an outage.
            watch.failed()
        if not has_result.done():
            has_result.set_result(None)
        await asyncio.sleep(watch.pause(time.monotonic()))
