"""`Spine` for asyncio."""

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager

from .. import core, keys, operations, secrets
from ..breaker import BREAKER, BreakerPolicy
from ..instance import CHECK_INTERVAL, CHECK_PATH, REMOVED_AFTER, REPEATED_REMOVED_AFTER, Registration
from ..keys import Entry
from ..place import TTL, Place
from ..servers import Servers
from ..settings import Settings
from .lock import Lock, locked
from .resolver import Resolver
from .serving import Serving
from .transport import Transport


class Spine:
    """Client of the registry for asyncio. Belongs to no event loop.

    Its methods do the same as those of `hms_spine.Spine`, which describes their arguments and exceptions.
    """

    def __init__(
        self,
        reg: str | Sequence[str] | None = None,
        *,
        timeout: float = core.TIMEOUT,
        token: str | None = None,
        token_file: str | None = None,
        ca_file: str | None = None,
        client_cert: str | None = None,
        client_key: str | None = None,
        server_name: str | None = None,
        context: str | None = None,
    ) -> None:
        """Creates a client. What isn't given comes from the variables and the context of the command line."""
        settings = Settings.given(
            reg,
            context_name=context,
            token=token,
            token_file=token_file,
            ca_file=ca_file,
            client_cert=client_cert,
            client_key=client_key,
            server_name=server_name,
        )
        self._transport = Transport(Servers(settings.urls, timeout, settings.tls), settings.credential)

    async def register(
        self,
        name: str,
        url: str,
        *,
        id: str | None = None,
        version: str | None = None,
        weight: int | None = None,
        check: bool = True,
        check_path: str = CHECK_PATH,
        check_interval: float = CHECK_INTERVAL,
    ) -> None:
        """Registers an instance of `name` at `url`. A repeated call changes its version, weight or check."""
        registration = Registration(name, url, id, version, weight, check, REMOVED_AFTER, check_path, check_interval)
        await self._transport.run(operations.register(registration))

    def serving(
        self,
        name: str,
        url: str,
        *,
        id: str | None = None,
        version: str | None = None,
        weight: int | None = None,
        check: bool = True,
        check_path: str = CHECK_PATH,
        check_interval: float = CHECK_INTERVAL,
    ) -> Serving:
        """Registers an instance for the length of an `async with` block, and deregisters it at the end.

        A thread repeats the registration while the block runs, and its event loop does.
        """
        registration = Registration(
            name, url, id, version, weight, check, REPEATED_REMOVED_AFTER, check_path, check_interval
        )
        return Serving(self._transport, registration)

    async def deregister(self, name: str, url: str | None = None) -> None:
        """Deregisters the instance at `url`, or all instances of `name` without `url`. Succeeds if there are none."""
        await self._transport.run(operations.deregister(name, url))

    async def lookup(self, name: str, *, version: str | None = None, datacenter: str | None = None) -> str:
        """Returns the URL of an instance that passes its checks, chosen at random by weight.

        Sends a request to the registry each time.
        """
        return await self._transport.run(operations.lookup(name, version, datacenter))

    def resolver(self, name: str, *, breaker: BreakerPolicy = BREAKER, datacenter: str | None = None) -> Resolver:
        """Creates a `Resolver`, which caches the instances of `name` for programs that call it often."""
        return Resolver(self._transport, name, breaker, datacenter)

    async def get(self, key: str) -> Entry | None:
        """Returns a key with its value and its index; `None` if it doesn't exist."""
        return await self._transport.run(keys.get(key))

    async def put(self, key: str, value: bytes | str, *, expected: int | None = None) -> None:
        """Stores a value."""
        await self._transport.run(keys.put(key, value, expected))

    async def delete(self, key: str, *, expected: int | None = None) -> None:
        """Deletes a key. Succeeds if it doesn't exist. `expected`: as for `put`."""
        await self._transport.run(keys.delete(key, expected))

    async def list_keys(self, prefix: str = "") -> dict[str, Entry]:
        """Returns the keys that begin with `prefix` and that the token may read, in their order."""
        return await self._transport.run(keys.below(prefix))

    async def watch(self, key: str) -> AsyncIterator[Entry | None]:
        """Yields the entry of a key at once, and again after each change; `None` while the key doesn't exist."""
        watch = keys.watch(key)
        while True:
            yield await self._transport.run(watch.change())

    async def watch_prefix(self, prefix: str) -> AsyncIterator[dict[str, Entry]]:
        """Yields the result of `list_keys` at once, and again after each change, as `watch` does for one key."""
        watch = keys.watch_prefix(prefix)
        while True:
            yield await self._transport.run(watch.change())

    def lock(self, name: str, *, timeout: float | None = None, ttl: float = TTL) -> AbstractAsyncContextManager[Lock]:
        """Waits for a lock, holds it for the length of an `async with` block, and releases it."""
        return locked(self._transport, Place(name, ttl), timeout)

    async def secret(self, name: str, *, version: int | None = None) -> bytes:
        """Returns the value of a secret: the newest version, or an older one by its number."""
        return await self._transport.run(secrets.read(name, version))

    async def watch_secret(self, name: str) -> AsyncIterator[bytes | None]:
        """Yields the value of a secret at once, and again after each change; `None` while it doesn't exist."""
        watch = secrets.watch(name)
        while True:
            yield await self._transport.run(watch.change())

    async def put_secret(self, name: str, value: bytes | str, *, expected: int | None = None) -> int:
        """Stores the next version of a secret, and returns its number. Older versions stay readable."""
        return await self._transport.run(secrets.write(name, value, expected))

    async def rotate_secret(self, name: str) -> int:
        """Stores a random value, 64 hexadecimal digits, as the next version of a secret, and returns its number."""
        return await self._transport.run(secrets.rotate(name))

    async def secrets(self, prefix: str = "") -> dict[str, int]:
        """Returns the names of the secrets that the token may read, with their newest versions."""
        return await self._transport.run(secrets.newest(prefix))

    async def delete_secret(self, name: str) -> bool:
        """Deletes a secret with all its versions. Returns false if there is none."""
        return await self._transport.run(secrets.delete(name))
