"""Rules of locks. The I/O is in `Lock`, which exists for threads and for asyncio.

A lock is a queue. Each client creates a session, and a key `NAME/SESSION` that ends with it: its *place*. The oldest
place holds the lock. `spine lock` and the Rust client use the same keys, so all of them exclude each other.

- Places hold the lock in the order of their creation. The fencing number is the larger of a place's create index and
  create revision, as in the other clients.
- `NAME/.lock` is the key of `consul lock`. It is a place while a session holds it.
- A session never ends before its TTL has passed since its last renewal arrived. The client counts from the moment at
  which it sent that renewal, and gives the lock up a margin earlier, so that the holder has time to stop.
- A holder renews its session and watches its key side by side, so that neither waits for the other.
"""

import json
import math
import os
import re
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace

from . import keys
from ._process import PerProcess as _PerProcess
from .exceptions import Forbidden, LockBusy, LockLost, SpineError, Unavailable
from .message import Answer, Operation, Request

#: Default seconds for which a lock outlives a holder that has crashed.
TTL = 15.0

# Bounds of a session's TTL in the registry, in seconds.
_TTL_MIN = 10
_TTL_MAX = 86_400

# Name of the sessions. The registry keeps their TTL, while it doubles that of other sessions as Consul does.
_SESSION_NAME = "hms_spine"

# Share of the TTL by which a holder learns of its loss before the session can end, and its limit in seconds.
_MARGIN = 1 / 10
_MARGIN_MAX = 5.0

# Share of the TTL between two renewals, and for which one server may be silent. A server that hangs thus costs a fifth,
# and the next one still renews in time.
_STEP = 1 / 5
# Limit of these waits in seconds, so that a silent server is noticed with a long TTL, too.
_STEP_MAX = 20.0

# Seconds between two renewals at least, also after a failure.
_ROUND_MIN = 0.25

# Last part of the key of a place: the id of a session, or that of a lease in hexadecimal. The HTTP API doesn't show
# the lease of a key, so only its name tells a place from data.
_PLACE_NAME = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|-?[0-9a-f]{1,32}")


class Place:
    """One client's place in the queue of a lock. Used once. Other threads may ask whether it is lost."""

    def __init__(self, name: str, ttl: float, clock: Callable[[], float] = time.monotonic) -> None:
        """Creates a place that isn't in the queue yet. `clock`: returns monotonic time in seconds."""
        if not name:
            raise ValueError("a lock needs a name")
        if not _TTL_MIN <= ttl <= _TTL_MAX:
            raise ValueError(f"the TTL of a lock is from {_TTL_MIN} to {_TTL_MAX} seconds, not {ttl}")
        self.name = name
        self._ttl = ttl
        self._step = min(ttl * _STEP, _STEP_MAX)
        self._trusted_for = ttl - min(ttl * _MARGIN, _MARGIN_MAX)
        self._clock = clock
        self._session: str | None = None
        self._renewed_at = 0.0
        self._create_index = 0
        self._create_revision = 0
        # Index of the last response about the key. 0: the next query is answered at once.
        self._watched_index = 0
        # Index of the key after somebody has taken it from its session, with which it then doesn't end.
        self._detached_index: int | None = None
        self._loss: str | None = None
        # Makes a loss final: no renewal gets between the reading of the clock and the verdict.
        self._locks = _PerProcess(threading.Lock)
        self._owner_pid: int | None = None

    def acquire(self, timeout: float | None) -> Operation[int]:
        """Enters the queue, and waits until this place is the first. Returns the fencing number.

        Raises `LockBusy` after `timeout` seconds. After any exception, the caller must run `release`.
        """
        self._owner_pid = os.getpid()
        give_up_at = math.inf if timeout is None else self._clock() + timeout
        yield from self._enter()
        delay = 0.0
        while self.remaining():
            try:
                yield from self._renew(delay)
                own, ahead, index = yield from self._position()
                if own is None:
                    self._lose("its key was deleted")
                elif ahead is None:
                    if self.remaining():
                        self._create_index, self._watched_index = own.create_index, index
                        return max(self._create_index, self._create_revision)
                elif self._clock() >= give_up_at:
                    raise LockBusy(f"the lock {self.name!r} is still held by another client after {timeout:g} s")
                else:
                    # Only the place directly ahead is watched, so a released lock wakes one client.
                    yield self._watch(ahead.key, index, give_up_at - self._clock())
                delay = 0.0
            except Unavailable:
                if self._clock() >= give_up_at:
                    raise
                delay = _ROUND_MIN
        raise Unavailable(f"the place in the queue of the lock {self.name!r} is lost, try again: {self._loss}")

    def hold(self) -> Operation[None]:
        """Renews the session and watches the place in turn, until the lock is lost. For a caller with one task."""
        with self._holding():
            while self.remaining():
                yield from self._check_key()
                if self.remaining():
                    with suppress(SpineError):
                        yield from self._renew(_ROUND_MIN)

    def release(self) -> Operation[None]:
        """Leaves the queue. If the registry can't be told, the place ends with the TTL."""
        self._lose("it was released")
        if self._session is not None:
            with suppress(SpineError):
                yield Request("PUT", f"/v1/session/destroy/{self._session}")
                if self._detached_index is not None:
                    yield from keys.delete(self._key, self._detached_index)

    def remaining(self) -> float:
        """Returns the seconds until the place counts as lost without a renewal. 0 once it is lost, and from then on."""
        with self._lock:
            return self._remaining()

    def check(self) -> None:
        """Raises `LockLost` if the place is lost."""
        if not self.remaining():
            raise LockLost(f"the lock {self.name!r} is lost, and another client may hold it: {self._loss}")

    @property
    def _lock(self) -> threading.Lock:
        return self._locks.get()

    @property
    def _key(self) -> str:
        return f"{self.name}/{self._session}"

    def _duties(self) -> tuple[Operation[None], Operation[None]]:
        """Returns the two operations that a holder runs side by side. The lock is lost once one of them has ended."""
        return self._keep_renewing(), self._keep_watching()

    def _keep_renewing(self) -> Operation[None]:
        with self._holding():
            while self.remaining():
                # A token that is being replaced, or an election, may be over in time.
                with suppress(SpineError):
                    yield from self._renew(max(self._renewed_at + self._step - self._clock(), _ROUND_MIN))

    def _keep_watching(self) -> Operation[None]:
        with self._holding():
            while self.remaining():
                yield from self._check_key()

    @contextmanager
    def _holding(self) -> Iterator[None]:
        try:
            yield
        finally:
            # Also after an unexpected exception: without renewals the holder must stop.
            self._lose("its renewals have ended")

    def _check_key(self) -> Operation[None]:
        """Waits for a change of the key, and loses the lock if the key isn't this place any more."""
        request = self._watch(self._key, self._watched_index, self._step)
        try:
            answer = yield request if self._watched_index else replace(request, delay=_ROUND_MIN)
            entry = keys.entry_in(answer)
        except SpineError:
            # A failed query is no loss: the renewals decide.
            self._watched_index = 0
            return
        self._watched_index = answer.index
        if entry is None or entry.create_index != self._create_index:
            self._lose("its key was deleted")
        elif (session := answer.json()[0].get("Session")) != self._session:
            self._detached_index = None if session else entry.index
            self._lose("its key was taken from its session")

    def _enter(self) -> Operation[None]:
        # Without checks, the session outlives the server that created it. The fencing number replaces the lock delay.
        terms = {"Name": _SESSION_NAME, "TTL": f"{self._ttl:g}s", "Behavior": "delete", "LockDelay": "0s"}
        body = json.dumps({**terms, "NodeChecks": [], "Checks": []}).encode()
        self._renewed_at = self._clock()
        created = (yield Request("PUT", "/v1/session/create", body=body, timeout=self._step)).done().json()
        self._session = created["ID"]
        request = Request("PUT", keys.path(self._key), {"acquire": created["ID"]}, b"", timeout=self._step)
        acquired = (yield request).done()
        if acquired.json() is not True:
            raise SpineError(f"the registry didn't create the key {self._key!r} for its session")
        self._create_revision = acquired.create_revision

    def _renew(self, delay: float) -> Operation[None]:
        # Not later than the real moment, because a pause never ends early.
        sent_at = self._clock() + delay
        answer = yield Request("PUT", f"/v1/session/renew/{self._session}", delay=delay, timeout=self._step)
        if answer.status == 404:
            self._lose("its session has ended")
            return
        answer.done()
        with self._lock:
            if self._remaining():
                self._renewed_at = sent_at

    def _position(self) -> Operation[tuple[keys.Entry | None, keys.Entry | None, int]]:
        """Returns this place, the one directly ahead of it, and the index of the queue."""
        prefix = self.name + "/"
        request = keys.list_request(prefix)
        answer: Answer = yield replace(request, query={**request.query, "consistent": "true"}, timeout=self._step)
        if answer.is_filtered:
            raise Forbidden(f"the token may not see who holds the lock: it needs to read all keys below {prefix!r}")
        # Keys with a further slash belong to other locks.
        places = [entry for key, entry in keys.entries_in(answer, prefix).items() if "/" not in key[len(prefix) :]]
        locked = {row["Key"] for row in answer.json() if row.get("Session")} if places else set()
        ahead = None
        for place in sorted(places, key=lambda place: (place.create_index, place.key)):
            if place.key == self._key:
                return place, ahead, answer.index
            if place.key not in locked and place.key == prefix + ".lock":
                continue
            if place.key not in locked and not _PLACE_NAME.fullmatch(place.key[len(prefix) :]):
                raise SpineError(
                    f"key {place.key!r} is no place in the queue of the lock {self.name!r}, and would hold it for ever:"
                    " delete the key, or give the lock another name"
                )
            ahead = place
        return None, None, answer.index

    def _watch(self, key: str, index: int, patience: float) -> Request:
        wait = round(min(max(patience, 0.001), self._step), 3)
        return replace(Request("GET", keys.path(key)).after(index, wait), timeout=self._step)

    def _remaining(self) -> float:
        if self._owner_pid not in (None, os.getpid()):
            # A child wouldn't learn that its parent has released the lock.
            self._loss = "it belongs to the process that took it, and this one was forked from that"
        left = self._renewed_at + self._trusted_for - self._clock()
        if left <= 0 and self._loss is None:
            self._loss = f"no renewal has succeeded for {self._trusted_for:g} s"
        return left if self._loss is None else 0.0

    def _lose(self, reason: str) -> None:
        with self._lock:
            self._loss = self._loss or reason


class Held:
    """Lock that this client has acquired. Base of what the `with` statement returns in both clients."""

    def __init__(self, place: Place, fence: int) -> None:
        """Wraps a place that is the first of its queue."""
        self._place = place
        #: Greater than that of every earlier holder. Pass it to whatever the holder writes to, and have that refuse a
        #: smaller number than it has seen: a paused holder may write before it learns of its loss.
        self.fence = fence

    @property
    def is_held(self) -> bool:
        """False once the lock is lost or released. Sends no request."""
        return self._place.remaining() > 0

    def remaining(self) -> float:
        """Returns the seconds for which the lock is held without another renewal; 0 once it is lost. Sends no request.

        A tenth of the TTL, at most 5 s, is left after that before a successor can begin, unless the key is deleted.
        """
        return self._place.remaining()

    def check(self) -> None:
        """Raises `LockLost`, with the reason, unless the lock is still held. Sends no request."""
        self._place.check()

    def _waits(self, timeout: float | None) -> Iterator[float]:
        """Yields the seconds to wait for the end of the renewals, until the lock is lost or `timeout` has passed.

        The wait ends in time even if a renewal hangs.
        """
        until = math.inf if timeout is None else time.monotonic() + timeout
        while (seconds := min(self._place.remaining(), until - time.monotonic())) > 0:
            yield seconds
