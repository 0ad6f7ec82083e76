"""`Serving`: keeps an instance registered while a `with` block runs."""

import atexit
import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from dataclasses import replace
from types import TracebackType
from typing import Self

from . import operations
from ._group import Group as _Group
from ._log import LOGGER as _LOGGER
from ._log import TroubleLog as _TroubleLog
from ._sigterm import BeforeSigterm as _BeforeSigterm
from .exceptions import SpineError, Unavailable
from .instance import Registration
from .transport import Transport

#: Seconds between two registrations.
REPEAT_INTERVAL = 10.0

#: Seconds before each of the first three repeats, which the servers then take for a heartbeat.
FIRST_INTERVAL = 3.0

#: Seconds to wait after a failed registration.
RETRY_INTERVAL = 1.0

# Seconds for which a program waits for its registration, and for its deregistration. Both go on afterwards.
_START_TIME_MAX = 3.0
_STOP_TIME_MAX = 3.0

# Seconds for which the last process goes on serving after SIGTERM has deregistered it, so that its callers know.
_NOTICE_TIME = 0.25


class Rhythm:
    """Schedule of the repeated registrations. Pure."""

    def __init__(self) -> None:
        """Creates the schedule at the first registration."""
        self._repeats = 0
        self._has_failed = False

    def repeated(self) -> None:
        """Records a successful repeat."""
        self._repeats += 1
        self._has_failed = False

    def failed(self) -> None:
        """Records a failed registration."""
        self._has_failed = True

    @property
    def pause(self) -> float:
        """Seconds to wait before the next repeat."""
        if self._has_failed:
            return RETRY_INTERVAL
        return FIRST_INTERVAL if self._repeats < 3 else REPEAT_INTERVAL


class Serving:
    """Context manager that keeps an instance registered while this process, or another one with its ID, serves it."""

    def __init__(self, transport: Transport, registration: Registration) -> None:
        """Creates the context manager. Called by `Spine.serving`."""
        self._transport = transport
        self._registration = registration
        self._member: _Member | None = None

    def start(self) -> None:
        """Does what the beginning of the `with` block does. For the hooks of a web server."""
        member = self._begin()
        try:
            wait([member.registered], _START_TIME_MAX)
            member.check_start()
        except BaseException:
            self.stop()
            raise

    def stop(self) -> None:
        """Does what the end of the `with` block does. The end of the process calls it, too."""
        if member := self._end():
            wait([member.left], _STOP_TIME_MAX)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.stop()

    def _begin(self, is_alive: Callable[[], bool] = lambda: True) -> _Member:
        if self._member is not None and self._member.is_of_this_process:
            raise RuntimeError("this `serving` is entered already: call `Spine.serving` again for another block")
        self._member = _Member(self._transport, self._registration, is_alive)
        return self._member

    def _end(self) -> _Member | None:
        """Tells the member to leave, and returns it. `None` in a forked worker, whose parent still serves."""
        member, self._member = self._member, None
        if member is None or not member.is_of_this_process:
            return None
        member.stop()
        return member


class _Member:
    """Thread that joins the group of an instance, repeats its registration, and leaves."""

    def __init__(self, transport: Transport, registration: Registration, is_alive: Callable[[], bool]) -> None:
        """Starts the thread. It skips its repeats while `is_alive` returns false."""
        self._transport = transport
        self._own = replace(registration, is_repeated=True)
        self._is_alive = is_alive
        self._id: str = self._own.body()["ID"]
        self._group = _Group.of(transport._servers._urls, self._id)
        self._log = _TroubleLog(f"register {self._id!r}")
        self._owner_pid = os.getpid()
        # True until the registry has this process's arguments.
        self._replaces = True
        self._was_last = False
        self._stopped_at = 0.0
        # A plain lock, which a signal handler can release whatever it has interrupted.
        self._runs = threading.Lock()
        self._runs.acquire()
        #: Done after the first attempt, with its refusal if the program gets that.
        self.registered: Future[Exception | None] = Future()
        #: Done when the thread ends.
        self.left: Future[None] = Future()
        # Taken by whichever comes first: a refusal of that attempt, or the end of the program's wait for it.
        self._start_is_decided = threading.Lock()
        self._thread = threading.Thread(target=self._run, name=f"hms_spine: {registration.name}", daemon=True)
        atexit.register(self._leave_before_exit)
        self._thread.start()
        self._handler = _BeforeSigterm(self._leave_before_sigterm)

    @property
    def is_of_this_process(self) -> bool:
        return os.getpid() == self._owner_pid

    def check_start(self) -> None:
        """Raises the refusal of the first registration. If that comes later, it is logged, and the thread goes on."""
        if self._start_is_decided.acquire(blocking=False):
            return
        refusal = self.registered.result()
        if refusal is not None:
            raise refusal

    def stop(self) -> None:
        self._handler.remove()
        self._request_stop()

    def _request_stop(self) -> None:
        self._stopped_at = self._stopped_at or time.monotonic()
        with suppress(RuntimeError):
            self._runs.release()

    def _leave_before_exit(self) -> None:
        """Also waits for a deregistration that has begun: a cancelled task couldn't."""
        if self.is_of_this_process:
            self._request_stop()
            self._thread.join(max(0.0, self._stopped_at + _STOP_TIME_MAX - time.monotonic()))

    def _leave_before_sigterm(self) -> None:
        self._leave_before_exit()
        if self._was_last:
            time.sleep(_NOTICE_TIME)

    def _run(self) -> None:
        schedule = Rhythm()
        try:
            if not self._join(schedule):
                return
            # gevent's threads survive a fork.
            while not self._runs.acquire(timeout=schedule.pause) and self.is_of_this_process:
                if not self._is_alive():
                    schedule.failed()
                    continue
                with self._group.turn():
                    failure = self._register()
                self._record(failure, schedule)
            if self.is_of_this_process:
                self._leave()
        finally:
            self.left.set_result(None)
            atexit.unregister(self._leave_before_exit)

    def _join(self, schedule: Rhythm) -> bool:
        """Makes the first attempt. Returns false if the program gets its refusal."""
        with self._group.turn():
            self._group.join(self._own.url)
            self._replaces = self._group.newest() != self._own
            failure = self._register()
            # The service can start without the registry.
            is_refusal = failure is not None and not isinstance(failure, Unavailable)
            if is_refusal and self._start_is_decided.acquire(blocking=False):
                if self._group.leave(self._own.url):
                    self._group.remove()
                self.registered.set_result(failure)
                return False
        self.registered.set_result(None)
        if failure is not None:
            self._record(failure, schedule)
        return True

    def _register(self) -> Exception | None:
        """Returns any exception, also an unexpected one: if the thread ended, a running instance would be removed."""
        try:
            newest = self._group.newest() or self._own
            # A successor at another URL may have stopped or crashed.
            if self._replaces or not self._group.serves(newest.url):
                self._transport.run(operations.register(self._own))
                self._group.record(self._own)
                self._replaces = False
            else:
                self._transport.run(operations.repeat(newest))
        except Exception as error:
            return error
        return None

    def _record(self, failure: Exception | None, schedule: Rhythm) -> None:
        if failure is None:
            schedule.repeated()
            self._log.succeeded()
        else:
            schedule.failed()
            self._log.failed(failure)

    def _leave(self) -> None:
        with self._group.turn():
            if not self._group.leave(self._own.url):
                return
            newest = self._group.newest() or self._own
            try:
                self._transport.run(operations._leave(newest))
                self._was_last = True
                # Lookups ignore a key that is left over.
                with suppress(SpineError):
                    self._transport.run(operations._leave_key(newest))
            except SpineError as error:
                _LOGGER.warning("can't deregister %r, so it stays until its check fails: %s", self._id, error)
            finally:
                self._group.remove()
