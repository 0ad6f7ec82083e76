"""Blocking versions of the clients in `hms_spine.aio`, so that the same tests run with threads and with asyncio.

An event loop runs in a thread of its own. Each call is passed to it, and blocks until the result is there.
"""

import asyncio
import threading
from collections.abc import AsyncIterator, Coroutine, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager
from typing import Any, Self

from hms_spine import BreakerPolicy, Entry, Instance, SpineError, aio
from hms_spine.aio.serving import Serving as AioServing
from hms_spine.breaker import BREAKER


class Loop:
    """Event loop in a thread."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine. Returns its result, or raises its exception."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    @contextmanager
    def within[T](self, manager: AbstractAsyncContextManager[T]) -> Iterator[T]:
        """Converts an asynchronous context manager to an ordinary one."""
        entered = self.run(_await(manager.__aenter__()))
        try:
            yield entered
        except BaseException as error:
            if not self.run(_await(manager.__aexit__(type(error), error, error.__traceback__))):
                raise
        else:
            self.run(_await(manager.__aexit__(None, None, None)))

    def each[T](self, items: AsyncIterator[T]) -> Iterator[T]:
        """Converts an endless asynchronous iterator to an ordinary one."""
        while True:
            yield self.run(_await(items.__anext__()))

    def close(self) -> None:
        """Cancels all tasks, and ends the loop."""
        self.run(_cancel_others())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


async def _await(awaitable: Any) -> Any:
    return await awaitable


async def _cancel_others() -> None:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        if task is not None:
            task.cancel()
    await asyncio.gather(*(task for task in others if task is not None), return_exceptions=True)


class Spine:
    """`aio.Spine` with blocking calls."""

    def __init__(self, loop: Loop, reg: str | Sequence[str] | None = None, **options: Any) -> None:
        self._loop = loop
        self._spine = aio.Spine(reg, **options)

    def register(self, name: str, url: str, **options: Any) -> None:
        self._loop.run(self._spine.register(name, url, **options))

    def deregister(self, name: str, url: str | None = None) -> None:
        self._loop.run(self._spine.deregister(name, url))

    def lookup(self, name: str, *, version: str | None = None) -> str:
        return self._loop.run(self._spine.lookup(name, version=version))

    def get(self, key: str) -> Entry | None:
        return self._loop.run(self._spine.get(key))

    def put(self, key: str, value: bytes | str, **options: Any) -> None:
        self._loop.run(self._spine.put(key, value, **options))

    def delete(self, key: str, **options: Any) -> None:
        self._loop.run(self._spine.delete(key, **options))

    def list_keys(self, prefix: str = "") -> dict[str, Entry]:
        return self._loop.run(self._spine.list_keys(prefix))

    def watch(self, key: str) -> Iterator[Entry | None]:
        return self._loop.each(self._spine.watch(key))

    def watch_prefix(self, prefix: str) -> Iterator[dict[str, Entry]]:
        return self._loop.each(self._spine.watch_prefix(prefix))

    @contextmanager
    def lock(self, name: str, **options: Any) -> Iterator[Lock]:
        with self._loop.within(self._spine.lock(name, **options)) as lock:
            yield Lock(self._loop, lock)

    def secret(self, name: str, **options: Any) -> bytes:
        return self._loop.run(self._spine.secret(name, **options))

    def put_secret(self, name: str, value: bytes | str, **options: Any) -> int:
        return self._loop.run(self._spine.put_secret(name, value, **options))

    def rotate_secret(self, name: str) -> int:
        return self._loop.run(self._spine.rotate_secret(name))

    def secrets(self, prefix: str = "") -> dict[str, int]:
        return self._loop.run(self._spine.secrets(prefix))

    def delete_secret(self, name: str) -> bool:
        return self._loop.run(self._spine.delete_secret(name))

    @contextmanager
    def serving(self, name: str, url: str, **options: Any) -> Iterator[AioServing]:
        with self._loop.within(self._spine.serving(name, url, **options)) as serving:
            yield serving

    def resolver(self, name: str, *, breaker: BreakerPolicy = BREAKER) -> Resolver:
        return Resolver(self._loop, self._spine.resolver(name, breaker=breaker))


class Lock:
    """`aio.Lock` with blocking calls."""

    def __init__(self, loop: Loop, lock: aio.Lock) -> None:
        self._loop = loop
        self._lock = lock
        self.fence = lock.fence

    @property
    def is_held(self) -> bool:
        return self._lock.is_held

    def remaining(self) -> float:
        return self._lock.remaining()

    def wait_lost(self, timeout: float | None = None) -> bool:
        return self._loop.run(self._lock.wait_lost(timeout))


class Resolver:
    """`aio.Resolver` with blocking calls."""

    def __init__(self, loop: Loop, resolver: aio.Resolver) -> None:
        self._loop = loop
        self._resolver = resolver

    def lookup(self, *, version: str | None = None) -> str:
        return self._loop.run(self._resolver.lookup(version=version))

    @contextmanager
    def call(self, *, version: str | None = None) -> Iterator[str]:
        with self._loop.within(self._resolver.call(version=version)) as url:
            yield url

    def instances(self) -> tuple[Instance, ...]:
        return self._loop.run(self._resolver.instances())

    @property
    def trouble(self) -> SpineError | None:
        return self._resolver.trouble

    def close(self) -> None:
        self._loop.run(self._resolver.close())

    def __enter__(self) -> Self:
        self._loop.run(self._resolver.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
