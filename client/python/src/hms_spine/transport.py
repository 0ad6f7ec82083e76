"""HTTP for threads, with the standard library only.

- No HTTP package: a registry client is part of every service, and must not conflict with the version of `requests` or
  `httpx` that the service needs. It only sends small requests of one kind.
- One connection for each request: threads share nothing, and a fork inherits nothing. No request fails because the
  server has closed a kept connection.
- No proxy: the settings in the environment are ignored, because the registry is reached directly.
"""

from __future__ import annotations

import http.client
import socket
import threading
from collections.abc import Mapping
from contextlib import suppress

from .credential import TOKEN_HEADER, Credential
from .exceptions import SpineError
from .message import Answer, Operation, Request, T
from .servers import Server, Servers, answer_of

# isort: split
# Names that this module had in release 0.4.0.
from .servers import index_of as index_of

#: Seconds to wait for a connection. Short, because the next server may answer.
CONNECT_TIMEOUT = 2.0

#: Largest response body in bytes. A longer one is an error, and is not truncated.
ANSWER_BYTES_MAX = 64 * 1024 * 1024

#: Headers of every request.
HEADERS = {"Accept": "application/json", "Connection": "close"}

_READ_BYTES = 64 * 1024


class Cut(Exception):
    """Request ended by `Line.cut`. Only the resolver or the lock that called `cut` gets this exception."""


class Line:
    """Connection of a thread that waits for a response. Another thread can end the wait."""

    def __init__(self) -> None:
        """Creates a connection without a socket."""
        self._lock = threading.Lock()
        self._socket: socket.socket | None = None
        self._was_cut = threading.Event()

    def attach(self, connected: socket.socket | None) -> None:
        """Sets the socket that `cut` shuts down; `None` if there is none. Raises `Cut` if `cut` was called before."""
        with self._lock:
            if self._was_cut.is_set():
                raise Cut
            self._socket = connected

    def pause(self, seconds: float) -> None:
        """Waits. Raises `Cut` as soon as `cut` is called."""
        if self._was_cut.wait(seconds):
            raise Cut

    def cut(self) -> None:
        """Ends the current request and every later one."""
        with self._lock:
            self._was_cut.set()
            if self._socket is not None:
                try:
                    self._socket.shutdown(socket.SHUT_RDWR)
                except OSError:
                    pass  # the server has already closed the connection


class Transport:
    """Sends requests in the calling thread."""

    def __init__(self, servers: Servers, credential: Credential = Credential()) -> None:
        """Creates a transport to these servers."""
        self._servers = servers
        self._credential = credential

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
        line = line or Line()
        line.pause(request.delay)
        timeout = self._servers.timeout(request)
        headers = {**HEADERS, **self._credential.headers()}
        attempts = self._servers.round(writes=request.method != "GET")
        for server in attempts:
            try:
                response = _send(server, request, headers, timeout, line)
            except (OSError, http.client.HTTPException) as error:
                line.attach(None)  # raises `Cut` if `cut` caused this error, and not the server
                attempts.failed(server, error)
                continue
            if answer := attempts.settle(server, response):
                return answer
        raise attempts.unavailable()


def _send(server: Server, request: Request, headers: Mapping[str, str], timeout: float, line: Line) -> Answer:
    connection = http.client.HTTPConnection(server.host, server.port, timeout=CONNECT_TIMEOUT)
    try:
        connection.connect()
        if server.secure:
            # `HTTPSConnection` can't verify another name than the host's.
            name = server.tls.server_name or server.host
            connection.sock = server.tls.context().wrap_socket(connection.sock, server_hostname=name)
            connection.default_port = http.client.HTTPS_PORT
        connection.sock.settimeout(timeout)
        line.attach(connection.sock)
        # A server refuses a body that is too large without reading it. Its response has the reason.
        with suppress(BrokenPipeError, ConnectionResetError):
            connection.request(request.method, server.prefix + request.target, body=request.body, headers=headers)
        response = connection.getresponse()
        return answer_of(response, _read_body(server, response), has_token=TOKEN_HEADER in headers)
    finally:
        connection.close()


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
