"""Connection for tasks that belongs to no event loop.

asyncio's streams end with their loop, and act on it when they are closed. A plain socket can be kept from one
`asyncio.run` to the next, and be dropped in a forked process.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress

from ..servers import Server

_READ_BYTES = 64 * 1024


class Connection:
    """Socket with or without TLS, and the bytes that it has received."""

    def __init__(self, connected: socket.socket) -> None:
        """Wraps a connected socket that doesn't block."""
        self._socket = connected
        self._tls: ssl.SSLObject | None = None
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        #: Bytes that were received and not taken yet.
        self.received = bytearray()

    @classmethod
    async def open(cls, server: Server, tls: ssl.SSLContext | None) -> Connection:
        """Connects to the first address of a server that accepts, and makes the TLS handshake."""
        connection = cls(await _connect(server))
        try:
            if tls is not None:
                name = server.tls.server_name or server.host
                connection._tls = tls.wrap_bio(connection._incoming, connection._outgoing, server_hostname=name)
                await connection._with_tls(connection._tls.do_handshake)
        except BaseException:
            connection.close()
            raise
        return connection

    async def send(self, data: bytes) -> None:
        """Sends all of `data`."""
        if (tls := self._tls) is None:
            await asyncio.get_running_loop().sock_sendall(self._socket, data)
        else:
            await self._with_tls(lambda: tls.write(data))

    async def receive(self) -> bool:
        """Adds to `received`. Returns false at the end of the connection."""
        data = b""
        if (tls := self._tls) is None:
            data = await asyncio.get_running_loop().sock_recv(self._socket, _READ_BYTES)
        else:
            # Many servers end a connection without TLS's own notice. HTTP shows whether a response is complete.
            with suppress(ssl.SSLEOFError, ssl.SSLZeroReturnError):
                data = await self._with_tls(lambda: tls.read(_READ_BYTES))
        self.received += data
        return bool(data)

    def take(self, length: int) -> bytes:
        """Removes bytes from the beginning of `received`."""
        data = bytes(self.received[:length])
        del self.received[:length]
        return data

    def fileno(self) -> int:
        """Returns the number of the socket."""
        return self._socket.fileno()

    def close(self) -> None:
        """Closes the socket."""
        self._socket.close()

    async def _with_tls[T](self, step: Callable[[], T]) -> T:
        """Repeats a step of TLS until it has the bytes that it needs, and sends those that it makes."""
        loop = asyncio.get_running_loop()
        while True:
            try:
                result = step()
            except ssl.SSLWantReadError:
                await self._flush()
                if data := await loop.sock_recv(self._socket, _READ_BYTES):
                    self._incoming.write(data)
                else:
                    self._incoming.write_eof()
            else:
                await self._flush()
                return result

    async def _flush(self) -> None:
        if data := self._outgoing.read():
            await asyncio.get_running_loop().sock_sendall(self._socket, data)


async def _connect(server: Server) -> socket.socket:
    loop = asyncio.get_running_loop()
    try:
        # The loop would start a thread even for an address.
        addresses = socket.getaddrinfo(server.host, server.port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        addresses = await loop.getaddrinfo(server.host, server.port, type=socket.SOCK_STREAM)
    failure = OSError(f"{server.host} has no address")
    for family, kind, protocol, _, address in addresses:
        try:
            return await _connect_to(socket.socket(family, kind, protocol), address)
        except OSError as error:
            failure = error
    raise failure


async def _connect_to(new: socket.socket, address: tuple[object, ...]) -> socket.socket:
    try:
        new.setblocking(False)
        new.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await asyncio.get_running_loop().sock_connect(new, address)
    except BaseException:
        new.close()
        raise
    return new
