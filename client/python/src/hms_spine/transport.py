"""HTTP for threads, with the standard library only.

- No HTTP package: a registry client is part of every service, and must not conflict with the version of `requests` or
  `httpx` that the service needs. It only sends small requests of one kind.
- Connections are kept, because a TLS handshake costs twenty times as much as a request. Each process has its own, and
  a request is sent again if a server has closed the one that it took.
- No proxy: the settings in the environment are ignored, because the registry is reached directly.
"""

# The first resolution of a name would import it. A fork during that import would leave the child without it for ever.
import encodings.idna  # noqa: F401
import http.client
import os
import socket
import ssl
import threading
import time
import weakref
from collections.abc import Mapping
from contextlib import suppress

from ._pool import Pool as _Pool
from ._process import PerProcess as _PerProcess
from .credential import TOKEN_HEADER, Credential
from .exceptions import SpineError
from .message import Answer, Operation, Request, T
from .servers import Round as _Round
from .servers import Server, Servers, _Attempt, answer_of

#: Seconds to wait for a connection. Short, because the next server may answer.
CONNECT_TIMEOUT = 2.0

#: Largest response body in bytes. A longer one is an error, and is not truncated.
ANSWER_BYTES_MAX = 64 * 1024 * 1024

#: Headers of every request.
HEADERS = {"Accept": "application/json"}

_READ_BYTES = 64 * 1024

# Errors of a kept connection that its server has closed.
_CLOSED = (ConnectionError, ssl.SSLEOFError, ssl.SSLZeroReturnError)


class Cut(Exception):
    """Request ended by `Line.cut`. Only the resolver or the lock that called `cut` gets this exception."""


class Line:
    """Connection of a thread that waits for a response. Another thread can end the wait.

    In a forked process it counts as cut: gevent's threads survive a fork, and would take the parent's responses.
    """

    def __init__(self) -> None:
        """Creates a connection without a socket."""
        self._owner_pid = os.getpid()
        # Reentrant, because the garbage collector may cut a line in the thread that is attaching it.
        self._lock = threading.RLock()
        self._socket: socket.socket | None = None
        self._was_cut = threading.Event()
        _LINES.add(self)

    def attach(self, connected: socket.socket | None) -> None:
        """Sets the socket that `cut` shuts down; `None` if there is none. Raises `Cut` if `cut` was called before."""
        if os.getpid() != self._owner_pid:
            raise Cut
        with self._lock:
            if self._was_cut.is_set():
                raise Cut
            self._socket = connected

    def pause(self, seconds: float) -> None:
        """Waits. Raises `Cut` as soon as `cut` is called."""
        if os.getpid() != self._owner_pid or self._was_cut.wait(seconds) or os.getpid() != self._owner_pid:
            raise Cut

    def cut(self) -> None:
        """Ends the current request and every later one. In a forked process it does nothing."""
        if os.getpid() != self._owner_pid:
            return
        with self._lock:
            self._was_cut.set()
            if self._socket is not None:
                # The server may have closed the connection already.
                with suppress(OSError):
                    self._socket.shutdown(socket.SHUT_RDWR)


_LINES: weakref.WeakSet[Line] = weakref.WeakSet()


def _drop_inherited_sockets() -> None:
    for line in list(_LINES):
        if line._socket is not None:
            # `close` would wait for the reader of the response, which stayed in the parent.
            with suppress(OSError):
                os.close(line._socket.detach())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_drop_inherited_sockets)


class _Connection(http.client.HTTPConnection):
    """Connection with or without TLS. `HTTPSConnection` can't verify another name than the host's."""

    def __init__(self, server: Server, tls: ssl.SSLContext | None, timeout: float) -> None:
        super().__init__(server.host, server.port, timeout=timeout)
        self.connect()
        if tls is not None:
            self.default_port = http.client.HTTPS_PORT
            # A failed handshake closes the socket.
            self.sock = tls.wrap_socket(self.sock, server_hostname=server.tls.server_name or server.host)

    def fileno(self) -> int:
        return int(self.sock.fileno())


class Transport:
    """Sends requests in the calling thread."""

    def __init__(self, servers: Servers, credential: Credential = Credential()) -> None:
        """Creates a transport to these servers."""
        self._servers = servers
        self._credential = credential
        self._pool = _PerProcess(_Pool[_Connection])

    def run(self, operation: Operation[T], line: Line | None = None) -> T:
        """Sends all requests of an operation, and returns its result. Raises `Cut` like `request`."""
        try:
            request = next(operation)
            while True:
                try:
                    answer = self.request(request, line)
                except SpineError as error:
                    request = operation.throw(error)
                else:
                    request = operation.send(answer)
        except StopIteration as end:
            result: T = end.value
            return result
        finally:
            operation.close()

    def request(self, request: Request, line: Line | None = None) -> Answer:
        """Returns the first usable response. Raises `Cut` if another thread calls `line.cut`."""
        if line is not None:
            line.pause(request.delay)
        elif request.delay:
            time.sleep(request.delay)
        headers = {**HEADERS, **self._credential.headers()}
        attempts = self._servers.round(writes=request.method != "GET")
        for attempt in attempts._attempts(request):
            try:
                response = self._send(attempt, attempts, headers, line)
            except (OSError, http.client.HTTPException) as error:
                attempts.failed(attempt.server, error)
                continue
            if answer := attempts._settle(attempt, response):
                return answer
        raise attempts.unavailable()

    def _send(self, attempt: _Attempt, attempts: _Round, headers: Mapping[str, str], line: Line | None) -> Answer:
        pool, server = self._pool.get(), attempt.server
        tls = pool.tls_for(server)
        answer = None
        connection = None if attempt.request.needs_new_connection else pool.take(server, tls)
        if connection is not None:
            try:
                answer = _exchange(connection, attempt, headers, line)
            except _CLOSED:
                attempts._was_closed()
        if answer is None or connection is None:
            if line is not None:
                line.attach(None)
            connection = _Connection(server, tls, min(CONNECT_TIMEOUT, attempt.patience))
            answer = _exchange(connection, attempt, headers, line)
        if connection.sock is not None:
            pool.give_back(server, tls, connection)
        return answer


def _exchange(connection: _Connection, attempt: _Attempt, headers: Mapping[str, str], line: Line | None) -> Answer:
    """Sends a request, and reads its response. Closes the connection unless it can take another request."""
    server, request = attempt.server, attempt.request
    try:
        try:
            connection.sock.settimeout(attempt.timeout)
            if line is not None:
                line.attach(connection.sock)
            # A server refuses a body that is too large without reading it. Its response has the reason.
            with suppress(BrokenPipeError, ConnectionResetError):
                connection.request(request.method, server.prefix + request.target, body=request.body, headers=headers)
            with connection.getresponse() as response:
                return answer_of(response, _read_body(server, response), has_token=TOKEN_HEADER in headers)
        finally:
            if line is not None:
                # Raises `Cut` if that has caused an error, and not the server.
                line.attach(None)
    except BaseException:
        connection.close()
        raise


def _read_body(server: Server, response: http.client.HTTPResponse) -> bytes:
    # Reads in parts, because old versions of Python allocate the requested size at once, however small the body is.
    content = bytearray()
    while data := response.read(_READ_BYTES):
        content += data
        if len(content) > ANSWER_BYTES_MAX:
            raise too_long(server)
    if response.length:
        # `read` with a size raises no exception if the body ends too early.
        raise http.client.IncompleteRead(bytes(content), response.length)
    return bytes(content)


def too_long(server: Server) -> SpineError:
    """Creates the exception for a response body above the limit."""
    return SpineError(f"the answer of {server.url} is longer than {ANSWER_BYTES_MAX} bytes")
