"""HTTP over asyncio's streams. `http.client` parses the responses.

`hms_spine.transport` contains the limits, and the reasons for using neither an HTTP package nor kept connections.
"""

from __future__ import annotations

import asyncio
import http.client
import io
import socket
from collections.abc import Awaitable, Callable, Mapping
from typing import cast

from .. import transport as bounds
from ..credential import TOKEN_HEADER, Credential
from ..exceptions import SpineError
from ..message import Answer, Operation, Request, T
from ..servers import Server, Servers, answer_of
from ..transport import CONNECT_TIMEOUT, HEADERS, too_long

# isort: split
# Names that this module had in release 0.4.0.
from ..servers import index_of as index_of

_HEAD_BYTES_MAX = 64 * 1024
_READ_BYTES = 64 * 1024


class Transport:
    """Sends requests for tasks. Belongs to no event loop, because each request opens its own connection."""

    def __init__(self, servers: Servers, credential: Credential = Credential()) -> None:
        """Creates a transport to these servers."""
        self._servers = servers
        self._credential = credential

    async def run(self, operation: Operation[T]) -> T:
        """Sends all requests of an operation, and returns its result."""
        try:
            request = next(operation)
            while True:
                try:
                    answer = await self.request(request)
                except SpineError as error:
                    request = operation.throw(error)
                else:
                    request = operation.send(answer)
        except StopIteration as end:
            result: T = end.value
            return result
        finally:
            operation.close()

    async def request(self, request: Request) -> Answer:
        """Returns the first usable response. Closes the connection if the task is cancelled."""
        await asyncio.sleep(request.delay)
        timeout = self._servers.timeout(request)
        headers = {**HEADERS, **self._credential.headers()}
        attempts = self._servers.round(writes=request.method != "GET")
        for server in attempts:
            try:
                response = await _send(server, request, headers, timeout)
            except (OSError, EOFError, http.client.HTTPException, asyncio.TimeoutError) as error:
                attempts.failed(server, error)
                continue
            if answer := attempts.settle(server, response):
                return answer
        raise attempts.unavailable()


async def _send(server: Server, request: Request, headers: Mapping[str, str], timeout: float) -> Answer:
    tls = server.tls.context() if server.secure else None
    name = server.tls.server_name if server.secure else None
    connecting = asyncio.open_connection(server.host, server.port, ssl=tls, server_hostname=name, limit=_HEAD_BYTES_MAX)
    reader, writer = await _within(CONNECT_TIMEOUT, connecting, discard=lambda streams: streams[1].close())
    try:
        writer.write(_encode(server, request, headers))
        return await _within(timeout, _read_response(server, reader, TOKEN_HEADER in headers))
    finally:
        # No data is left to send, so there is no need to wait until the connection is closed.
        writer.close()


async def _within(seconds: float, work: Awaitable[T], discard: Callable[[T], None] = lambda _: None) -> T:
    """Like `asyncio.wait_for`, which before Python 3.12 ignores a cancellation that arrives together with the result.

    `discard` gets such a result.
    """
    task = asyncio.ensure_future(work)
    try:
        await asyncio.wait([task], timeout=seconds)
    except asyncio.CancelledError:
        if not task.cancel() and task.exception() is None:
            discard(task.result())
        raise
    if task.cancel():
        raise asyncio.TimeoutError
    return task.result()


def _encode(server: Server, request: Request, common: Mapping[str, str]) -> bytes:
    """Encodes a request as HTTP/1.1. `http.client` can't do this, because it only writes to its own socket."""
    body = request.body or b""
    host = f"[{server.host}]" if ":" in server.host else server.host
    headers = {"Host": f"{host}:{server.port}", **common, "Content-Length": str(len(body))}
    lines = [f"{request.method} {server.prefix + request.target} HTTP/1.1"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    return "\r\n".join([*lines, "", ""]).encode("ascii") + body


async def _read_response(server: Server, reader: asyncio.StreamReader, has_token: bool) -> Answer:
    try:
        head = await reader.readuntil(b"\r\n\r\n")
    except asyncio.IncompleteReadError as error:
        # Raises what the client for threads raises if these bytes aren't the beginning of a response.
        _parse(error.partial)
        raise
    except asyncio.LimitOverrunError as error:
        raise http.client.HTTPException(f"the response headers are longer than {_HEAD_BYTES_MAX} bytes") from error
    response = _parse(head)
    if response.length is not None:
        if response.length > bounds.ANSWER_BYTES_MAX:
            raise too_long(server)
        body = await reader.readexactly(response.length)
    else:
        # The body is chunked or has no length. It ends with the connection: every request sends `Connection: close`.
        body = _parse(head + await _read_to_end(server, reader)).read()
    return answer_of(response, body, has_token=has_token)


async def _read_to_end(server: Server, reader: asyncio.StreamReader) -> bytes:
    content = bytearray()
    while data := await reader.read(_READ_BYTES):
        content += data
        if len(content) > bounds.ANSWER_BYTES_MAX:
            raise too_long(server)
    return bytes(content)


def _parse(received: bytes) -> http.client.HTTPResponse:
    # `HTTPResponse` calls only `makefile` of its socket.
    response = http.client.HTTPResponse(cast("socket.socket", _ReceivedBytes(received)))
    response.begin()
    return response


class _ReceivedBytes:
    """Received bytes in place of the socket from which `HTTPResponse` reads."""

    def __init__(self, received: bytes) -> None:
        self._received = received

    def makefile(self, _mode: str) -> io.BytesIO:
        return io.BytesIO(self._received)
