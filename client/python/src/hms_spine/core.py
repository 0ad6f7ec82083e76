"""`Spine`: the client that registers and looks up services, and uses keys, locks and secrets."""

import os
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager

from . import keys, operations, secrets
from .breaker import BREAKER, BreakerPolicy
from .instance import CHECK_INTERVAL, CHECK_PATH, REMOVED_AFTER, REPEATED_REMOVED_AFTER, Registration
from .keys import Entry
from .lock import Lock, locked
from .place import TTL, Place
from .resolver import Resolver
from .servers import Servers
from .serving import Serving
from .settings import DEFAULT_URL, Settings
from .transport import Transport

#: The variable `REG_URL`, or the URL of a registry on this machine.
REG_URL = os.getenv("REG_URL", DEFAULT_URL)

#: Seconds to wait for a response. A server gives up after 5 s and returns the reason, so the client waits longer.
TIMEOUT = 7.0


class Spine:
    """Client of the registry. May be shared by threads."""

    def __init__(
        self,
        reg: str | Sequence[str] | None = None,
        *,
        timeout: float = TIMEOUT,
        token: str | None = None,
        token_file: str | None = None,
        ca_file: str | None = None,
        client_cert: str | None = None,
        client_key: str | None = None,
        server_name: str | None = None,
        context: str | None = None,
    ) -> None:
        """Creates a client.

        `reg`: URL of a server, or URLs of several servers of one cluster. `timeout`: seconds to wait for the response
        of one server. `token`: credential of the requests, if the cluster needs one. `token_file`: a file that holds it
        and may be replaced at any time. `ca_file`: the CAs that sign the certificates of servers with an `https` URL,
        if this machine doesn't know them. `client_cert` and `client_key`: a certificate that such servers may ask for.
        The certificates are files in PEM form. `server_name`: the name in the servers' certificates, if it isn't the
        host in the URL.

        What isn't given comes from the variables of the command line, and then from a context of the command line,
        if `context` or `SPINE_CONTEXT` has its name or the path of its file.
        """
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

    def register(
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
        """Registers an instance of `name` at `url`. A repeated call changes its version, weight or check.

        `id`: made from name and URL by default, so a second URL is a second instance. `weight`: share of the calls,
        relative to the other instances (default 1; 0: no calls). `check`: the registry requests `url + check_path`
        every `check_interval` seconds, and `lookup` doesn't return the instance while this check fails.

        A call that fails removes a new instance again, as far as a server still answers. An earlier registration stays.
        """
        registration = Registration(name, url, id, version, weight, check, REMOVED_AFTER, check_path, check_interval)
        self._transport.run(operations.register(registration))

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
        """Registers an instance for the length of a `with` block, and deregisters it at the end.

        Processes of one machine with the same instance form a group: only the last one that leaves deregisters it.
        SIGTERM makes a process leave first, and then has its usual effect.

        A thread repeats the registration, and keeps a weight that was set from outside. Without a `check`, it reports
        to a TTL check, and a killed instance is removed after about 30 s.

        If the registry is unavailable at the start, the block runs, and the instance is registered as soon as possible.
        If the registry refuses the registration, the `with` statement raises `SpineError`. Later failures are logged.
        """
        registration = Registration(
            name, url, id, version, weight, check, REPEATED_REMOVED_AFTER, check_path, check_interval
        )
        return Serving(self._transport, registration)

    def deregister(self, name: str, url: str | None = None) -> None:
        """Deregisters the instance at `url`, or all instances of `name` without `url`. Succeeds if there are none."""
        self._transport.run(operations.deregister(name, url))

    def lookup(self, name: str, *, version: str | None = None, datacenter: str | None = None) -> str:
        """Returns the URL of an instance that passes its checks, chosen at random by weight.

        Sends a request to the registry each time. Raises `CircuitOpen` if there are instances and none passes its
        checks, `NotFound` if there are none, and its subclass `Hidden` if the token may not see them.

        `datacenter`: the name of a linked cluster, whose instances are used in the place of this one's. No split
        applies to them. Raises `Unavailable` if there is no such link, or no copy of its services.
        """
        return self._transport.run(operations.lookup(name, version, datacenter))

    def resolver(self, name: str, *, breaker: BreakerPolicy = BREAKER, datacenter: str | None = None) -> Resolver:
        """Creates a `Resolver`, which caches the instances of `name` for programs that call it often."""
        return Resolver(self._transport, name, breaker, datacenter)

    def get(self, key: str) -> Entry | None:
        """Returns a key with its value and its index; `None` if it doesn't exist."""
        return self._transport.run(keys.get(key))

    def put(self, key: str, value: bytes | str, *, expected: int | None = None) -> None:
        """Stores a value.

        `expected`: the `index` of the entry that the caller has read (0: the key doesn't exist). If the key has changed
        since, nothing is written, and `Conflict` is raised.
        """
        self._transport.run(keys.put(key, value, expected))

    def delete(self, key: str, *, expected: int | None = None) -> None:
        """Deletes a key. Succeeds if it doesn't exist. `expected`: as for `put`."""
        self._transport.run(keys.delete(key, expected))

    def list_keys(self, prefix: str = "") -> dict[str, Entry]:
        """Returns the keys that begin with `prefix` and that the token may read, in their order."""
        return self._transport.run(keys.below(prefix))

    def watch(self, key: str) -> Iterator[Entry | None]:
        """Yields the entry of a key at once, and again after each change; `None` while the key doesn't exist.

        Changes that follow each other closely may arrive as one. After its first entry, the watch survives outages of
        the registry. It has a connection only while the caller waits for it, so it needs no closing.
        """
        watch = keys.watch(key)
        while True:
            yield self._transport.run(watch.change())

    def watch_prefix(self, prefix: str) -> Iterator[dict[str, Entry]]:
        """Yields the result of `list_keys` at once, and again after each change, as `watch` does for one key."""
        watch = keys.watch_prefix(prefix)
        while True:
            yield self._transport.run(watch.change())

    def lock(self, name: str, *, timeout: float | None = None, ttl: float = TTL) -> AbstractContextManager[Lock]:
        """Waits for a lock, holds it for the length of a `with` block, and releases it. Clients get it in turn.

        `timeout`: seconds after which `LockBusy` is raised (0: if the lock isn't free; `None`: never). `ttl`: seconds
        for which the lock outlives a holder that has crashed or reaches no server, at least 10. Such a holder learns of
        its loss a tenth of the TTL earlier, at most 5 s.

        A thread renews the lock. Nothing interrupts the block if it is lost: the block asks its `Lock`, and the end of
        the block raises `LockLost`. The lock isn't reentrant.
        """
        return locked(self._transport, Place(name, ttl), timeout)

    def secret(self, name: str, *, version: int | None = None) -> bytes:
        """Returns the value of a secret: the newest version, or an older one by its number.

        Raises `NotFound` if there is no such secret or version.
        """
        return self._transport.run(secrets.read(name, version))

    def watch_secret(self, name: str) -> Iterator[bytes | None]:
        """Yields the value of a secret at once, and again after each change, as `watch` does for a key."""
        watch = secrets.watch(name)
        while True:
            yield self._transport.run(watch.change())

    def put_secret(self, name: str, value: bytes | str, *, expected: int | None = None) -> int:
        """Stores the next version of a secret, and returns its number. Older versions stay readable.

        `expected`: the newest version that the caller knows (0: none). If there is another one, nothing is written, and
        `SpineError` is raised.
        """
        return self._transport.run(secrets.write(name, value, expected))

    def rotate_secret(self, name: str) -> int:
        """Stores a random value, 64 hexadecimal digits, as the next version of a secret, and returns its number."""
        return self._transport.run(secrets.rotate(name))

    def secrets(self, prefix: str = "") -> dict[str, int]:
        """Returns the names of the secrets that the token may read, with their newest versions."""
        return self._transport.run(secrets.newest(prefix))

    def delete_secret(self, name: str) -> bool:
        """Deletes a secret with all its versions. Returns false if there is none."""
        return self._transport.run(secrets.delete(name))
