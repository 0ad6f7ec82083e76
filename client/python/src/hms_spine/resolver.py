"""`Resolver`: a cache of the instances of one service, which a thread keeps up to date."""

import threading
import time
import weakref
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from types import TracebackType
from typing import Self

from . import split
from ._follow import Following as _Following
from ._follow import first_wait as _first_wait
from ._process import PerProcess as _PerProcess
from .breaker import BreakerPolicy
from .exceptions import SpineError, trouble_of
from .instance import Instance
from .service import Service
from .transport import CONNECT_TIMEOUT, Cut, Line, Transport
from .watch import SplitWatch

# Seconds for which a new resolver waits for each server. Its program may be importing a module.
_FIRST_READ_MAX = 1.0


class Resolver:
    """Cache of the instances of one service, with a circuit breaker for each instance.

    A thread keeps the cache up to date with blocking queries, so `lookup` sends no request. While no registry server
    can be reached, the last known instances remain in use. The circuit breakers count the calls made through `call`.

    May be shared by threads, and survives a fork. It reads its first list when it is made. Each process starts its own
    thread at its first use, which ends with `close`, with the `with` block, or when the resolver is dropped. Once the
    instances differ in their versions, a second thread follows the split of the service.
    """

    def __init__(self, transport: Transport, name: str, breaker: BreakerPolicy, datacenter: str | None = None) -> None:
        """Creates a resolver, and reads the instances of `name`. Called by `Spine.resolver`."""
        service = self._service = Service(name, breaker)
        self._is_closed = False
        # They don't refer to the resolver, so that it can be dropped.
        self._followers = _PerProcess(lambda: _Follower(transport, service, datacenter))
        weakref.finalize(self, _stop, self._followers).atexit = False
        _read_first_list(transport, service, datacenter)

    def lookup(self, *, version: str | None = None) -> str:
        """Returns the URL of an instance that passes its checks and whose circuit breaker isn't open.

        The instance is chosen at random by weight. Raises `CircuitOpen` if there are instances and none can be called,
        `NotFound` if there are none, and `Unavailable` until the registry has returned a first list.
        """
        return self._loaded_service().choose(version).url

    @contextmanager
    def call(self, *, version: str | None = None) -> Iterator[str]:
        """Chooses an instance for a `with` block that calls its URL. Raises the same exceptions as `lookup`.

        An exception that leaves the block counts as a failed call, unless it has a status of 4xx. Raise one for error
        responses, for example with `raise_for_status` of an HTTP package.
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
        self._is_closed = True
        if follower := self._followers.peek():
            follower.stop()
            follower.join()

    def __enter__(self) -> Self:
        if not self._is_closed:
            self._followers.get().start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()

    def _loaded_service(self, timeout: float | None = None) -> Service:
        if not self._is_closed:
            self._followers.get().wait_for_result(timeout)
        return self._service


def _read_first_list(transport: Transport, service: Service, datacenter: str | None) -> None:
    """Gives a resolver something for an outage before its first use. No thread runs, so the program may fork next."""
    if transport._servers._are_all_silent():
        # Otherwise a program would wait again for each of its services.
        return
    following = _Following(service, datacenter)
    try:
        answer = transport.request(replace(following.ask(), timeout=_FIRST_READ_MAX))
        instances = following.decode(answer)
        if following.needs_split(instances):
            with suppress(SpineError):
                shares = transport.request(replace(split.request(service.name), timeout=_FIRST_READ_MAX))
                if split.has_split(shares):
                    subsets = transport.request(replace(split.subsets_request(service.name), timeout=_FIRST_READ_MAX))
                    service.learn_shares(split.shares_in(service.name, shares, subsets))
        following.learn(answer, instances)
    except Exception as error:
        # The thread logs it, if it lasts until the first use.
        service.lost(trouble_of(error))


def _stop(followers: _PerProcess[_Follower]) -> None:
    if follower := followers.peek():
        follower.stop()


class _Follower:
    """Threads that keep a service up to date in one process."""

    def __init__(self, transport: Transport, service: Service, datacenter: str | None) -> None:
        self._transport = transport
        self._service = service
        self._following = _Following(service, datacenter)
        self._line, self._split_line = Line(), Line()
        # Set after the first response or error of the registry.
        self._has_result = threading.Event()
        # Taken by the first caller of `start`, and never released.
        self._is_started = threading.Lock()
        self._threads: list[threading.Thread] = []

    def start(self) -> None:
        if self._is_started.acquire(blocking=False):
            try:
                self._spawn(threading.Thread(target=self._follow, name=f"hms_spine: {self._service.name}"))
            except BaseException:
                self._is_started.release()
                raise

    def wait_for_result(self, timeout: float | None) -> None:
        if not self._has_result.is_set():
            self.start()
            self._has_result.wait(_first_wait(self._service, timeout))
            if self._service._has_list:
                self._has_result.set()

    def stop(self) -> None:
        self._line.cut()
        self._split_line.cut()

    def join(self) -> None:
        for thread in self._threads:
            # `cut` can't end an attempt to connect, so a thread may need this long.
            thread.join(2 * CONNECT_TIMEOUT)

    def _spawn(self, thread: threading.Thread) -> None:
        thread.daemon = True
        thread.start()
        self._threads.append(thread)

    def _follow(self) -> None:
        follows_split = False
        try:
            while True:
                try:
                    answer = self._transport.request(self._following.ask(), self._line)
                    instances = self._following.decode(answer)
                    if not follows_split and self._following.needs_split(instances):
                        self._begin_to_follow_split()
                        follows_split = True
                    self._following.learn(answer, instances)
                except Cut:
                    raise
                except Exception as error:
                    self._following.failed(error)
                self._has_result.set()
                self._line.pause(self._following.pause())
        except Cut:
            self._has_result.set()

    def _begin_to_follow_split(self) -> None:
        has_result = threading.Event()
        name = f"hms_spine: split of {self._service.name}"
        self._spawn(threading.Thread(target=self._follow_split, args=[has_result], name=name))
        has_result.wait(split.FIRST_READ_MAX)

    def _follow_split(self, has_result: threading.Event) -> None:
        watch = SplitWatch(self._service.name)
        with suppress(Cut):
            while True:
                try:
                    response = self._transport.request(watch.ask(time.monotonic()), self._split_line)
                    subsets = None
                    if split.has_split(response):
                        subsets = self._transport.request(split.subsets_request(self._service.name), self._split_line)
                    self._service.learn_shares(watch.answered(response, subsets))
                except Cut:
                    raise
                except Exception:
                    # The last shares remain in use. The other thread reports an outage.
                    watch.failed()
                finally:
                    has_result.set()
                self._split_line.pause(watch.pause(time.monotonic()))
