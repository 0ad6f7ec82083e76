"""Known instances of one service, with a circuit breaker for each.

Pure except for a lock. The I/O is in `Resolver`, which exists for threads and for asyncio.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple, NoReturn

from . import split
from ._log import LOGGER as _LOGGER
from ._process import PerProcess as _PerProcess
from .balancer import WeightedChoice, of_version, passing, sharing
from .breaker import Breaker, BreakerPolicy
from .exceptions import CircuitOpen, NonePasses, SpineError, Unavailable
from .instance import Instance
from .message import Visibility

# Seconds for which a call must have run, so that its cancellation counts as a timeout.
_TIMEOUT_MIN = 0.05


class _Verdict(Enum):
    """Meaning of a call for the breaker of its instance."""

    SUCCESS = auto()
    FAILURE = auto()
    #: The call was cancelled after it had run for a while, perhaps by a timeout.
    CANCELLED = auto()
    #: The call says nothing about the instance.
    NONE = auto()


@dataclass(frozen=True)
class _Call:
    """Call that has begun."""

    url: str
    breaker: Breaker
    period: int
    began: float


class _Candidates(NamedTuple):
    """Instances that have a share of the calls, by the state of their breakers."""

    closed: WeightedChoice
    opened: Sequence[Instance]


class Service:
    """Instances of one service, and their circuit breakers. May be shared by threads."""

    def __init__(self, name: str, policy: BreakerPolicy, clock: Callable[[], float] = time.monotonic) -> None:
        """Creates a service without known instances. `clock`: returns monotonic time in seconds."""
        if not name:
            raise ValueError("a service needs a name")
        self.name = name
        self._policy = policy
        self._clock = clock
        # Held only for short computations, never during I/O. `Lock` is looked up late, because gevent may replace it.
        self._locks = _PerProcess(lambda: threading.Lock())
        self._instances: tuple[Instance, ...] | None = None
        self._breakers: dict[tuple[str, str, str], Breaker] = {}
        self._trouble: SpineError | None = None
        self._visibility = Visibility.ALL
        self._shares: split.Shares = {}
        # By the version, and the beginning of the URLs. Emptied when instances or shares change, or a breaker switches.
        self._cached: dict[tuple[str | None, str], _Candidates] = {}

    def learn(self, instances: Sequence[Instance], visibility: Visibility = Visibility.ALL, link_age: int = 0) -> None:
        """Replaces the known instances by those that the registry returned, from a copy of this age."""
        with self._lock:
            failing = {_key(instance) for instance in self._instances or () if not instance.passing}
            breakers = {}
            for instance in instances:
                key = _key(instance)
                # If its checks pass again, the instance gets a new, closed breaker. No call has to test it.
                is_back = key in failing and instance.passing
                known = None if is_back else self._breakers.get(key)
                breakers[key] = known or Breaker(self._policy)
            # In one step, so that a fork sees all or none.
            self._instances, self._breakers, self._cached = tuple(instances), breakers, {}
            self._visibility = visibility
            self._trouble = Unavailable(f"the link is down: its copy is {link_age} s old") if link_age else None

    def learn_shares(self, shares: split.Shares) -> None:
        """Replaces the shares of the versions, which hold for the calls that name no version."""
        with self._lock:
            self._shares, self._cached = shares, {}

    def lost(self, trouble: SpineError) -> None:
        """Records a failed request to the registry. The last known instances remain in use."""
        with self._lock:
            self._trouble = trouble

    @property
    def trouble(self) -> SpineError | None:
        """Error of the last request to the registry; `None` if it succeeded.

        After an error, the instances may be out of date.
        """
        with self._lock:
            return self._trouble

    def instances(self) -> tuple[Instance, ...]:
        """Returns all instances, healthy or not. Raises `Unavailable` if none were ever received."""
        with self._lock:
            return self._known_instances()

    def choose(self, version: str | None = None) -> Instance:
        """Returns an instance that passes its checks and whose breaker is closed, chosen at random by weight.

        The result of its call is never reported, so this call can't be a probe. An instance whose breaker awaits a
        probe is returned only if there is no other.
        """
        with self._lock:
            closed, opened = self._candidates(version)
            return closed.draw() if closed else self._awaiting_probe(opened, all_open=True) or self._raise_open()

    @contextmanager
    def call(self, version: str | None = None) -> Iterator[str]:
        """Chooses an instance for a `with` block, and reports the result of the block to its breaker.

        An instance whose breaker awaits a probe is chosen first. An `Exception` counts as a failure of the instance,
        unless it has a status of 4xx. So does a timeout that cancels the call. Ctrl-C counts as neither.
        """
        call = self._begin(version)
        try:
            yield call.url
        except BaseException as error:
            self._end(call, self._judge(call, error))
            raise
        self._end(call, _Verdict.SUCCESS)

    @property
    def _lock(self) -> threading.Lock:
        return self._locks.get()

    @property
    def _has_list(self) -> bool:
        return self._instances is not None

    def _begin(self, version: str | None, prefix: str = "", tried: Collection[str] = ()) -> _Call:
        """Chooses an instance whose URL has `prefix`, and isn't in `tried`. The caller must pass the call to `_end`."""
        with self._lock:
            (closed, opened), now = self._candidates(version, prefix, tried), self._clock()
            if instance := self._awaiting_probe(opened, all_open=not closed):
                self._breaker_of(instance).probe(now, all_open=not closed)
            else:
                instance = closed.draw() if closed else self._raise_open()
            breaker = self._breaker_of(instance)
            return _Call(instance.url, breaker, breaker.period, now)

    def _end(self, call: _Call, verdict: _Verdict) -> None:
        with self._lock:
            was_closed = call.breaker.is_closed
            if verdict is _Verdict.SUCCESS:
                call.breaker.succeeded(call.period)
            elif verdict is _Verdict.FAILURE:
                call.breaker.failed(call.period, self._clock())
            elif verdict is _Verdict.CANCELLED:
                call.breaker.cancelled(call.period, call.began, self._clock())
            else:
                call.breaker.abandoned(call.period)
            is_closed = call.breaker.is_closed
            if is_closed != was_closed:
                self._cached = {}
        if was_closed and not is_closed:
            _LOGGER.warning("%r at %s gets no calls until it works again: its last ones failed", self.name, call.url)
        elif is_closed and not was_closed:
            _LOGGER.info("%r at %s gets calls again", self.name, call.url)

    def _judge(self, call: _Call, error: BaseException) -> _Verdict:
        if isinstance(error, Exception):
            return _Verdict.SUCCESS if _is_callers_fault(error) else _Verdict.FAILURE
        has_hung = _may_be_timeout(error) and self._clock() - call.began >= _TIMEOUT_MIN
        return _Verdict.CANCELLED if has_hung else _Verdict.NONE

    def _known_instances(self) -> tuple[Instance, ...]:
        if self._instances is None:
            reason = self._trouble or "it hasn't answered yet"
            raise Unavailable(f"the registry has told nothing about {self.name!r}: {reason}") from self._trouble
        return self._instances

    def _healthy(self, version: str | None) -> Sequence[Instance]:
        instances = self._known_instances()
        healthy = passing(self.name, of_version(self.name, instances, version, self._visibility), NonePasses)
        return split.apply(self._shares, healthy, instances) if version is None and self._shares else healthy

    def _candidates(self, version: str | None, prefix: str = "", tried: Collection[str] = ()) -> _Candidates:
        """Returns the instances that have a share of the calls. Only a retry reads all of them."""
        if not tried and (cached := self._cached.get((version, prefix))):
            return cached
        closed: list[Instance] = []
        opened: list[Instance] = []
        for instance in sharing(self._healthy(version)):
            if instance.url.startswith(prefix) and instance.url not in tried:
                (closed if self._breaker_of(instance).is_closed else opened).append(instance)
        candidates = _Candidates(WeightedChoice(closed), opened)
        if not tried:
            self._cached[version, prefix] = candidates
        return candidates

    def _awaiting_probe(self, opened: Sequence[Instance], *, all_open: bool) -> Instance | None:
        """Returns the instance whose probe has been due longest, so that rare calls probe each in turn."""
        first = min(opened, key=lambda instance: self._breaker_of(instance).probe_at(all_open), default=None)
        return first if first and self._breaker_of(first).probe_at(all_open) <= self._clock() else None

    def _breaker_of(self, instance: Instance) -> Breaker:
        return self._breakers[_key(instance)]

    def _raise_open(self) -> NoReturn:
        raise CircuitOpen(self.name, self._policy.failures, self._policy.failures)


def _key(instance: Instance) -> tuple[str, str, str]:
    # Includes the URL, so that an instance gets a new breaker if its URL changes.
    return (instance.node, instance.id, instance.url)


def _is_callers_fault(error: Exception) -> bool:
    """True for the exception of httpx, requests, aiohttp or urllib for a status of 4xx. Its instance has answered."""
    holders = (getattr(error, "response", None), error)
    statuses = (getattr(holder, name, None) for holder in holders for name in ("status_code", "status"))
    status = next((status for status in statuses if isinstance(status, int)), 0)
    return 400 <= status < 500


def _may_be_timeout(error: BaseException) -> bool:
    """True for the exceptions by which asyncio, anyio and gevent end a block that takes too long."""
    if isinstance(error, asyncio.CancelledError):
        # `asyncio.timeout` gives no reason. anyio gives one, also when a web framework's own client has disconnected.
        return not error.args or "deadline" in str(error)
    return type(error).__name__ == "Timeout"
