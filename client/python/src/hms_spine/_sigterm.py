"""Handler of SIGTERM that runs a function first, and then does what the process did before."""

import _thread
import os
import re
import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from types import FrameType


class BeforeSigterm:
    """Handler that is put in front of the present one."""

    def __init__(self, first: Callable[[], None]) -> None:
        """Installs the handler where that is possible. `first` must end within a short time."""
        self._first: Callable[[], None] | None = first
        self._owner_pid = os.getpid()
        self._previous = signal.getsignal(signal.SIGTERM)
        self._repeats_signal = False
        is_chainable = callable(self._previous) or (self._previous == signal.SIG_DFL and not _is_caught_outside())
        if is_chainable and os.name == "posix" and threading.current_thread() is threading.main_thread():
            # An interpreter within a web server may have no main thread.
            with suppress(ValueError):
                signal.signal(signal.SIGTERM, self)

    def remove(self) -> None:
        """Restores the previous handler. If a later one has replaced this, it only passes signals on from now on."""
        self._first = None
        present: object = signal.getsignal(signal.SIGTERM)
        if present is self:
            # Only the main thread may do that.
            with suppress(ValueError):
                signal.signal(signal.SIGTERM, self._previous)

    def __call__(self, number: int, frame: FrameType | None) -> None:
        first, self._first = self._first, None
        # A second signal doesn't wait.
        self._repeats_signal = False
        if first is not None and os.getpid() == self._owner_pid:
            if self._may_send_again():
                # The main thread goes on serving until the callers know. `threading` would wait for the new thread.
                self._repeats_signal = True
                _thread.start_new_thread(self._run_and_send_again, (first,))
                return
            first()
        if callable(self._previous):
            self._previous(number, frame)
        else:
            signal.signal(number, signal.SIG_DFL)
            os.kill(os.getpid(), number)

    def _may_send_again(self) -> bool:
        """False if somebody else has got the signal already: a later handler that calls this one, or an event loop."""
        original: object = self._previous
        while isinstance(original, BeforeSigterm):
            original = original._previous
        # Those of asyncio and uvloop do nothing: their loops read each signal from a pipe.
        is_of_event_loop = "sighandler" in getattr(original, "__name__", "")
        return isinstance(signal.getsignal(signal.SIGTERM), BeforeSigterm) and not is_of_event_loop

    def _run_and_send_again(self, first: Callable[[], None]) -> None:
        try:
            first()
        finally:
            if self._repeats_signal:
                os.kill(os.getpid(), signal.SIGTERM)


def _is_caught_outside() -> bool:
    """True if a program that embeds Python, such as uWSGI, has a handler. Python couldn't call that."""
    try:
        with open("/proc/self/status", "rb") as status:
            caught = re.search(rb"SigCgt:\s*(\w+)", status.read())
    except OSError:
        return False
    return caught is not None and bool(int(caught[1], 16) >> (signal.SIGTERM - 1) & 1)


# The signals that a thread had blocked before its fork.
_forking = threading.local()


def _block_during_fork() -> None:
    # Python forgets a signal that reaches a handler of its own just after a fork.
    if isinstance(signal.getsignal(signal.SIGTERM), BeforeSigterm):
        _forking.blocked = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])


def _unblock() -> None:
    blocked = vars(_forking).pop("blocked", None)
    if blocked is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, blocked)


def _restore_in_child() -> None:
    """A child is in no group. With a handler of Python, it would outlast SIGTERM during a long call of C."""
    with suppress(ValueError):
        while isinstance(present := signal.getsignal(signal.SIGTERM), BeforeSigterm):
            signal.signal(signal.SIGTERM, present._previous)
    _unblock()


if os.name == "posix":
    os.register_at_fork(before=_block_during_fork, after_in_parent=_unblock, after_in_child=_restore_in_child)
