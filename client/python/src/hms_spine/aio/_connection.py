"""Connection for tasks that belongs to no event loop.

asyncio's streams end with their loop, and act on it when they are closed. A plain socket can be kept from one
`asyncio.run` to the next, except on Windows, and be dropped in a forked process.
"""

import asyncio
import socket
import ssl
import sys
import weakref
from asyncio.staggered import staggered_race
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from ..servers import Server

_READ_BYTES = 64 * 1024

# Seconds after which the next address of a name is tried beside the earlier ones (RFC 8305).
_FALLBACK_AFTER = 0.25

# Windows binds a socket to the completion port of the first event loop that uses it.
_SOCKETS_KEEP_THEIR_LOOP = sys.platform == "win32"


class Connection:
    """Socket with or without TLS, and the bytes that it has received."""

    def __init__(self, connected: socket.socket) -> None:
        """Wraps a connected socket that doesn't block."""
        self._socket = connected
        self._loop = weakref.ref(asyncio.get_running_loop())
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

    def suits_running_loop(self) -> bool:
        """Returns true if the running event loop can use the socket."""
        return not _SOCKETS_KEEP_THEIR_LOOP or self._loop() is asyncio.get_running_loop()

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
    # The other family comes second, because all addresses of the first one may be silent.
    addresses = [*addresses[:1], *sorted(addresses[1:], key=lambda other: other[0] == addresses[0][0])]
    sockets: list[socket.socket] = []

    async def connect(family: int, address: tuple[object, ...]) -> socket.socket:
        sockets.append(new := socket.socket(family))
        new.setblocking(False)
        new.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await loop.sock_connect(new, address)
        return new

    attempts = [partial(connect, family, address) for family, *_, address in addresses]
    connected = None
    try:
        if len(attempts) == 1:
            # A race takes more turns of the loop than a timeout allows after the program has blocked it.
            connected = await attempts[0]()
        else:
            # The race behind `happy_eyeballs_delay`. That option gives no plain socket, and uvloop lacks it.
            connected, _, errors = await staggered_race(attempts, _FALLBACK_AFTER)
            if connected is None:
                raise errors[-1] or OSError(f"{server.host} accepts no connection")
        return connected
    finally:
        for other in sockets:
            if other is not connected:
                other.close()
