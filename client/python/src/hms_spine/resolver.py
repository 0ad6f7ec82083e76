"""`Resolver`: a cache of the instances of one service, which a thread keeps up to date."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import TracebackType

from . import split
from .breaker import BreakerPolicy
from .exceptions import SpineError, trouble_of
from .instance import Instance
from .service import Service
from .transport import CONNECT_TIMEOUT, Cut, Line, Transport
from .watch import SplitWatch, Watch


class Resolver:
    """Cache of the instances of one service, with a circuit breaker for each instance.

    A thread keeps the cache up to date with blocking queries, so `lookup` sends no request. While no registry server
    can be reached, the last known instances remain in use. The circuit breakers count the calls made through `call`.

    May be shared by threads, but not by processes: create it after a fork. It uses a thread and a connection until
    `close`, or until the end of its `with` block. Once the instances differ in their versions, it uses a second pair
    for the split of the service.
    """

    def __init__(self, transport: Transport, name: str, breaker: BreakerPolicy, datacenter: str | None = None) -> None:
        """Creates a resolver, and starts to follow `name`. Called by `Spine.resolver`."""
        self._transport = transport
        self._service = Service(name, breaker)
        self._datacenter = datacenter
        self._connection = Line()
        self._owner_pid = os.getpid()
        # Set after the first response or error of the registry.
        self._has_result = threading.Event()
        self._stop_requested = threading.Event()
        self._split_connection = Line()
        self._split_thread: threading.Thread | None = None
        self._thread = threading.Thread(target=self._follow, name=f"hms_spine: {name}", daemon=True)
        self._thread.start()

    def lookup(self, *, version: str | None = None) -> str:
        """Returns the URL of an instance that passes its checks and whose circuit breaker isn't open.

        The instance is chosen at random by weight. Raises `CircuitOpen` if there are instances and none can be called,
        `NotFound` if there are none, and `Unavailable` until the registry has returned a first list.
        """
        return self._loaded_service().choose(version).url

    @contextmanager
    def call(self, *, version: str | None = None) -> Iterator[str]:
        """Chooses an instance for a `with` block that calls its URL. Raises the same exceptions as `lookup`.

        An exception that leaves the block counts as a failed call. Raise one for error responses too, for example with
        `raise_for_status` of an HTTP package.
        """
        with self._loaded_service().call(version) as url:
            yield url

    def instances(self) -> tuple[Instance, ...]:
        """Returns all instances, healthy or not."""
        return self._loaded_service().instances()

    @property
    def trouble(self) -> SpineError | None:
        """Error of the last request to the registry; `None` if it succeeded.

        After an error, the instances may be out of date.
        """
        return self._service.trouble

    def close(self) -> None:
        """Stops the updates. The last known instances are kept."""
        self._stop_requested.set()
        self._connection.cut()
        self._split_connection.cut()
        # `cut` can't end an attempt to connect, so the thread may need this long.
        self._thread.join(2 * CONNECT_TIMEOUT)
        if self._split_thread is not None:
            self._split_thread.join(2 * CONNECT_TIMEOUT)

    def __enter__(self) -> Resolver:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()

    def _loaded_service(self) -> Service:
        if os.getpid() != self._owner_pid:
            raise RuntimeError("this resolver's thread stayed in the parent process: make a resolver after the fork")
        self._has_result.wait()
        return self._service

    def _follow(self) -> None:
        watch = Watch(self._service.name, self._datacenter)
        try:
            while not self._stop_requested.is_set():
                try:
                    response = self._transport.request(watch.ask(time.monotonic()), self._connection)
                    instances = watch.answered(response)
                    if self._split_thread is None and not self._datacenter and split.could_matter(instances):
                        self._begin_to_follow_split()
                    self._service.learn(instances, response.visibility, response.link_age)
                except Cut:
                    break
                except Exception as error:
                    # Includes unexpected exceptions: `trouble` reports them, and the thread tries again.
                    watch.failed()
                    self._service.lost(trouble_of(error))
                self._has_result.set()
                self._stop_requested.wait(watch.pause(time.monotonic()))
        finally:
            self._has_result.set()

    def _begin_to_follow_split(self) -> None:
        has_result = threading.Event()
        name = f"hms_spine: split of {self._service.name}"
        thread = threading.Thread(target=self._follow_split, args=[has_result], name=name, daemon=True)
        thread.start()
        self._split_thread = thread
        has_result.wait(split.FIRST_READ_MAX)

    def _follow_split(self, has_result: threading.Event) -> None:
        watch = SplitWatch(self._service.name)
        while not self._stop_requested.is_set():
            try:
                response = self._transport.request(watch.ask(time.monotonic()), self._split_connection)
                self._service.learn_shares(watch.answered(response))
            except Cut:
                break
            except Exception:
                # The last shares remain in use. The other thread reports an outage.
                watch.failed()
            finally:
                has_result.set()
            self._stop_requested.wait(watch.pause(time.monotonic()))
