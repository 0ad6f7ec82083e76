"""HTTP for tasks. `http.client` parses the heads of the responses.

`hms_spine.transport` contains the limits, and the reasons for using no HTTP package.
"""

import asyncio
import http.client
import io
import re
import socket
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from typing import cast

from .. import transport as bounds
from .._pool import Pool as _Pool
from .._process import PerProcess as _PerProcess
from ..credential import TOKEN_HEADER, Credential
from ..exceptions import SpineError
from ..message import Answer, Operation, Request, T
from ..servers import Round as _Round
from ..servers import Server, Servers, _Attempt, answer_of
from ..transport import _CLOSED, CONNECT_TIMEOUT, HEADERS, too_long
from ._connection import Connection as _Connection

_HEAD_BYTES_MAX = 64 * 1024


class Transport:
    """Sends requests for tasks. Belongs to no event loop."""

    def __init__(self, servers: Servers, credential: Credential = Credential()) -> None:
        """Creates a transport to these servers."""
        self._servers = servers
        self._credential = credential
        self._pool = _PerProcess(_Pool[_Connection])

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
        headers = {**HEADERS, **self._credential.headers()}
        attempts = self._servers.round(writes=request.method != "GET")
        for attempt in attempts._attempts(request):
            try:
                response = await self._send(attempt, attempts, headers)
            except (OSError, http.client.HTTPException) as error:
                attempts.failed(attempt.server, error)
                continue
            if answer := attempts._settle(attempt, response):
                return answer
        raise attempts.unavailable()

    async def _send(self, attempt: _Attempt, attempts: _Round, headers: Mapping[str, str]) -> Answer:
        pool, server = self._pool.get(), attempt.server
        tls = pool.tls_for(server)

        async def exchange(connection: _Connection) -> Answer:
            is_kept = False
            try:
                # A server refuses a body that is too large without reading it. Its response has the reason.
                with suppress(BrokenPipeError, ConnectionResetError):
                    await connection.send(_encode(server, attempt.request, headers))
                response = _parse(await _read_head(connection))
                body = await _read_body(server, connection, response)
                is_kept = not response.will_close and not connection.received
                return answer_of(response, body, has_token=TOKEN_HEADER in headers)
            finally:
                if is_kept:
                    pool.give_back(server, tls, connection)
                else:
                    connection.close()

        kept = None if attempt.request.needs_new_connection else pool.take(server, tls)
        if kept is not None and not kept.suits_running_loop():
            kept.close()
        elif kept is not None:
            try:
                async with _timeout(attempt.timeout):
                    return await exchange(kept)
            except _CLOSED:
                attempts._was_closed()
        async with _timeout(min(CONNECT_TIMEOUT, attempt.patience)):
            new = await _Connection.open(server, tls)
        async with _timeout(attempt.timeout):
            return await exchange(new)


@asynccontextmanager
async def _timeout(seconds: float) -> AsyncIterator[None]:
    """Like `asyncio.timeout`, but one turn of the event loop later.

    A program may block its loop beyond the timeout. In that turn, the task reads a response that has arrived meanwhile.
    """
    async with asyncio.timeout(None) as timeout:
        timer = asyncio.get_running_loop().call_later(seconds, timeout.reschedule, 0)
        try:
            yield
        finally:
            timer.cancel()


def _encode(server: Server, request: Request, common: Mapping[str, str]) -> bytes:
    """Encodes a request as HTTP/1.1. `http.client` can't do this, because it only writes to its own socket."""
    body = request.body or b""
    host = f"[{server.host}]" if ":" in server.host else server.host
    headers = {"Host": f"{host}:{server.port}", **common, "Content-Length": str(len(body))}
    lines = [f"{request.method} {server.prefix + request.target} HTTP/1.1"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    return "\r\n".join([*lines, "", ""]).encode("ascii") + body


async def _read_head(connection: _Connection) -> bytes:
    """Returns the status line and the headers of a response."""
    while (end := connection.received.find(b"\r\n\r\n", 0, _HEAD_BYTES_MAX)) < 0:
        if len(connection.received) > _HEAD_BYTES_MAX:
            raise http.client.HTTPException(f"the response headers are longer than {_HEAD_BYTES_MAX} bytes")
        if not await connection.receive():
            # Raises what the client for threads raises if these bytes aren't the beginning of a response.
            _parse(bytes(connection.received))
            raise http.client.IncompleteRead(bytes(connection.received))
    return connection.take(end + 4)


async def _read_body(server: Server, connection: _Connection, response: http.client.HTTPResponse) -> bytes:
    async def read(length: int, before: int = 0) -> bytes:
        if before + length > bounds.ANSWER_BYTES_MAX:
            raise too_long(server)
        while len(connection.received) < length:
            if not await connection.receive():
                raise http.client.IncompleteRead(bytes(connection.received), length - len(connection.received))
        return connection.take(length)

    if response.chunked:
        body = bytearray()
        while length := _chunk_length(await _read_line(connection)):
            body += (await read(length + 2, len(body)))[:-2]
        # An empty line ends the body, unless a trailer comes first.
        response.will_close |= bool((await _read_line(connection)).strip())
        return bytes(body)
    if response.length is not None:
        return await read(response.length)
    while len(connection.received) <= bounds.ANSWER_BYTES_MAX and await connection.receive():
        pass
    return await read(len(connection.received))


async def _read_line(connection: _Connection) -> bytes:
    while (end := connection.received.find(b"\n")) < 0:
        if len(connection.received) > _HEAD_BYTES_MAX or not await connection.receive():
            raise http.client.IncompleteRead(bytes(connection.received))
    return connection.take(end + 1)


def _chunk_length(line: bytes) -> int:
    if (digits := re.match(rb"[0-9a-fA-F]{1,16}\b", line)) is None:
        raise http.client.HTTPException("a chunk of the response has no length")
    return int(digits[0], 16)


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
