"""Processes of one machine that serve the same instance, such as the workers of a web server.

They share a file, which holds the arguments of the newest registration. Some of its bytes are locked:

- Each member has a shared lock on the first. So whoever gets that byte alone is the last one.
- The second is the *turn*. Its holder may register or deregister, so the requests of two members never overtake each
  other.
- Each URL has a further one, on which the members that serve it have a shared lock. A deployment may change the URL
  of an ID.

These are locks of `fcntl`, because the kernel ends them with their process, and a forked child gets none. A process
loses them when it closes any descriptor of the file, so it opens each file once.
"""

import hashlib
import json
import os
import stat
import sys
import tempfile
import threading
import time
import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict

from ._log import TroubleLog
from ._process import PerProcess
from .instance import Registration

if sys.platform != "win32":
    import fcntl

_MEMBERS, _TURN = 0, 1

# Seconds to wait for the turn. Its holder may be suspended, and the instance must not expire for that.
_TURN_WAIT_MAX = 3.0
_TURN_POLL_INTERVAL = 0.005

_FILE_BYTES_MAX = 64 * 1024

# One small entry for each instance that this process has ever served.
_GROUPS = PerProcess(dict[str, "Group"])


class Group:
    """This process's part in the group of one instance. Its methods need the `turn`."""

    def __init__(self, file_name: str, instance: str) -> None:
        """Creates a group without members. Called by `of`."""
        self._file_name = file_name
        self._path = ""
        self._file: int | None = None
        # URL of each member in this process.
        self._members: list[str] = []
        self._thread_turn = threading.Lock()
        self._log = TroubleLog(f"share {instance!r} with other processes, so the first one that stops deregisters it")

    @classmethod
    def of(cls, cluster: Sequence[str], instance: str) -> Group:
        """Returns the group of an instance's ID in the cluster with these URLs."""
        name = hashlib.sha256(json.dumps([sorted(cluster), instance]).encode()).hexdigest()[:32]
        return _GROUPS.get().setdefault(name, cls(name, instance))

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Keeps the other members from registering and deregistering while a `with` block runs."""
        with self._thread_turn:
            try:
                self._take_turn()
                self._log.succeeded()
            except OSError as error:
                self._close()
                self._log.failed(error)
            try:
                yield
            finally:
                if self._members:
                    self._unlock(_TURN)
                else:
                    self._close()

    def join(self, url: str) -> None:
        """Adds a member in this process."""
        self._members.append(url)
        self._lock_as_members()

    def serves(self, url: str) -> bool:
        """True if a member in any process has this URL."""
        if url in self._members or not self._try_lock(_byte_of(url)):
            return True
        self._unlock(_byte_of(url))
        return False

    def leave(self, url: str) -> bool:
        """Removes a member in this process. Returns true if it was the last one of all processes."""
        self._members.remove(url)
        if url not in self._members:
            self._unlock(_byte_of(url))
        if self._members or self._file is None:
            return not self._members
        # Otherwise two members that have both stopped waiting for the turn would see each other.
        self._unlock(_MEMBERS)
        return self._try_lock(_MEMBERS)

    def remove(self) -> None:
        """Removes the file of a group whose last member has left."""
        if self._file is not None:
            with suppress(OSError):
                os.unlink(self._path)

    def newest(self) -> Registration | None:
        """Returns the registration that a member has last recorded."""
        if self._file is None:
            return None
        try:
            return Registration(**json.loads(os.pread(self._file, _FILE_BYTES_MAX, 0)))
        except (OSError, ValueError, TypeError):
            # The file is new, or another release has written it.
            return None

    def record(self, registration: Registration) -> None:
        """Makes all members repeat this registration. On a full disk they keep their own."""
        if self._file is not None:
            with suppress(OSError):
                os.ftruncate(self._file, 0)
                os.pwrite(self._file, json.dumps(asdict(registration)).encode(), 0)

    def _take_turn(self) -> None:
        give_up_at = time.monotonic() + _TURN_WAIT_MAX
        while True:
            if self._file is None:
                self._path = os.path.join(_private_directory(), self._file_name)
                self._file = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
            while not self._try_lock(_TURN) and time.monotonic() < give_up_at:
                time.sleep(_TURN_POLL_INTERVAL)
            # The last member, or a cleaner of temporary files, may have removed it.
            if os.fstat(self._file).st_nlink:
                break
            self._close()
        self._lock_as_members()
        # Cleaners go by its age.
        os.utime(self._path)

    def _lock_as_members(self) -> None:
        for url in self._members:
            self._try_lock(_MEMBERS, is_shared=True)
            self._try_lock(_byte_of(url), is_shared=True)

    def _unlock(self, byte: int) -> None:
        if self._file is not None:
            fcntl.lockf(self._file, fcntl.LOCK_UN, 1, byte)

    def _try_lock(self, byte: int, *, is_shared: bool = False) -> bool:
        if self._file is None:
            return True
        try:
            fcntl.lockf(self._file, (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | fcntl.LOCK_NB, 1, byte)
        except (BlockingIOError, PermissionError):
            return False
        return True

    def _close(self) -> None:
        if self._file is not None:
            os.close(self._file)
            self._file = None


def _byte_of(url: str) -> int:
    # A quarter of the checksum's range fits the offsets of every system.
    return _TURN + 1 + zlib.crc32(url.encode()) // 4


def _private_directory() -> str:
    """Returns the directory of this user's groups. Raises `OSError` if there is none that only this user can write."""
    if sys.platform == "win32":
        raise OSError("Windows has no such locks")
    path = os.path.join(tempfile.gettempdir(), f"hms_spine-{os.geteuid()}")
    with suppress(FileExistsError):
        os.mkdir(path, 0o700)
    found = os.lstat(path)
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid() or found.st_mode & 0o077:
        raise OSError(f"{path} isn't a private directory of this user: remove it, or set TMPDIR")
    return path
