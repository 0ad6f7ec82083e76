"""Idle connections to the registry's servers, for both transports."""

import os
import select
import ssl
import time
import weakref
from collections import deque
from typing import Protocol

from .servers import Server
from .tls import TlsFiles

# Idle connections to one server. Further ones are closed.
_IDLE_MAX = 8

# Seconds for which an idle connection is used again. A server closes it after 120 s, and proxies often after 60 s.
_IDLE_TIME_MAX = 30.0


class Connection(Protocol):
    """Open connection of either transport."""

    def fileno(self) -> int:
        """Returns the number of its socket."""

    def close(self) -> None:
        """Closes its socket, and sends nothing."""


class Pool[C: Connection]:
    """Idle connections and the TLS context of one process. May be shared by threads, and needs no lock."""

    def __init__(self) -> None:
        """Creates an empty pool. Its connections are closed when it is dropped."""
        self._idle: dict[Server, deque[tuple[C, ssl.SSLContext | None, float]]] = {}
        self._tls: tuple[object, ssl.SSLContext] | None = None
        # At the exit, `serving` and locks still need the connections.
        weakref.finalize(self, _close_all, self._idle).atexit = False

    def tls_for(self, server: Server) -> ssl.SSLContext | None:
        """Returns the context for a server, a new one if a file was replaced. Raises `OSError` if one is unusable."""
        if not server.secure:
            return None
        version, known = _version_of(server.tls), self._tls
        if known is None or known[0] != version:
            known = self._tls = (version, server.tls.context())
        return known[1]

    def take(self, server: Server, tls: ssl.SSLContext | None) -> C | None:
        """Returns an idle connection that was made with this context, if one is still open."""
        while True:
            try:
                connection, made_with, idle_since = self._idle[server].pop()
            except (KeyError, IndexError):
                return None
            if made_with is tls and time.monotonic() - idle_since < _IDLE_TIME_MAX and not _has_input(connection):
                return connection
            connection.close()

    def give_back(self, server: Server, tls: ssl.SSLContext | None, connection: C) -> None:
        """Keeps a connection whose response was read to its end."""
        idle = self._idle.setdefault(server, deque())
        if len(idle) < _IDLE_MAX:
            idle.append((connection, tls, time.monotonic()))
        else:
            connection.close()


def _close_all[C: Connection](idle: dict[Server, deque[tuple[C, ssl.SSLContext | None, float]]]) -> None:
    for connections in idle.values():
        for connection, _, _ in connections:
            connection.close()


def _version_of(files: TlsFiles) -> object:
    found = (os.stat(path) for path in (files.ca, files.certificate, files.key) if path)
    return files, [(each.st_ino, each.st_size, each.st_mtime_ns, each.st_ctime_ns) for each in found]


def _has_input(connection: Connection) -> bool:
    """True if the server has closed an idle connection, or has sent something unasked."""
    # Windows has no `poll`. Elsewhere, `select` fails for numbers above 1023.
    if not hasattr(select, "poll"):
        return bool(select.select([connection], [], [], 0)[0])
    poll = select.poll()
    poll.register(connection.fileno(), select.POLLIN)
    return bool(poll.poll(0))
