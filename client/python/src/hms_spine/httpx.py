"""Calls to a service by its name with httpx. They need the extra `hms_spine[httpx]`.

```python
client = httpx.Client()
mount(client, Spine(), ["identity"])
client.get("http://identity/login")
```

httpx has no public way to read a client's transports or to ask which proxy a URL gets, so this uses its private names.
"""

from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Self

import httpx
from httpx._utils import URLPattern, get_environment_proxies

from . import _calls
from ._process import PerProcess as _PerProcess
from .aio import Spine as _AsyncSpine
from .breaker import BREAKER as _BREAKER
from .breaker import BreakerPolicy as _BreakerPolicy
from .core import Spine as _Spine

_ERRORS = _calls.Errors(
    is_failure=lambda error: (
        isinstance(error, (httpx.NetworkError, httpx.TimeoutException, httpx.RemoteProtocolError))
        and not isinstance(error, httpx.PoolTimeout)
    ),
    is_unsent=lambda error: isinstance(error, (httpx.ConnectError, httpx.ConnectTimeout)),
)


def mount(
    client: httpx.Client | httpx.AsyncClient,
    spine: _Spine | _AsyncSpine,
    services: Iterable[str],
    *,
    breaker: _BreakerPolicy = _BREAKER,
) -> None:
    """Makes a client send each request for one of `services` to an instance, through the client's own transports.

    Those requests pass no proxy. The client raises the exceptions of `Resolver.lookup` if no instance can be chosen.
    """
    routes = _Routes[Any](client._transport, client._mounts)
    if _is_proxy(routes.default):
        raise ValueError("the client's own transport sends everything to a proxy: give `proxy` to the client instead")
    if isinstance(routes.default, (_ByName, _AsyncByName)):
        raise TypeError("the client's own transport calls services already: use either that or `mount`")
    kind = _AsyncByName if isinstance(client, httpx.AsyncClient) else _ByName
    transport = kind(spine, services, breaker, lambda: routes)
    mounts: dict[Any, Any] = {_Hosts(transport._resolvers): transport}
    # The first one that matches is used.
    client._mounts = mounts | client._mounts


class _ByName(httpx.BaseTransport):
    """Chooses an instance for each request for a service, and sends through transports that it doesn't own."""

    def __init__(
        self,
        spine: _Spine | _AsyncSpine,
        services: Iterable[str],
        breaker: _BreakerPolicy,
        routes: Callable[[], _Routes[httpx.BaseTransport]],
    ) -> None:
        if isinstance(spine, _AsyncSpine):
            raise TypeError("this needs `hms_spine.Spine`; with `hms_spine.aio`, use `AsyncTransport` or `AsyncClient`")
        self._routes = routes
        # Wrong options raise here.
        routes()
        self._resolvers = {host: spine.resolver(n, breaker=breaker) for host, n in _calls.host_names(services).items()}

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """Sends a request. Raises the exceptions of `Resolver.lookup` if no instance can be chosen."""
        routes, resolver = self._routes(), self._resolvers.get(_host(request.url))
        if resolver is None:
            return routes.to_host(request.url).handle_request(request)
        service = resolver._loaded_service(_connect_timeout(request))
        for attempt in _calls.attempts(service, request.url.scheme, _ERRORS):
            with attempt:
                sent = _to_instance(request, attempt.url)
                response = routes.to_instance(request.url, sent.url).handle_request(sent)
                return _as_of_service(response, request, attempt)
        raise AssertionError("the attempts end with an exception")


class _AsyncByName(httpx.AsyncBaseTransport):
    """`_ByName` for asyncio."""

    def __init__(
        self,
        spine: _Spine | _AsyncSpine,
        services: Iterable[str],
        breaker: _BreakerPolicy,
        routes: Callable[[], _Routes[httpx.AsyncBaseTransport]],
    ) -> None:
        if isinstance(spine, _Spine):
            raise TypeError("this needs `hms_spine.aio.Spine`; without asyncio, use `Transport` or `Client`")
        self._routes = routes
        routes()
        self._resolvers = {host: spine.resolver(n, breaker=breaker) for host, n in _calls.host_names(services).items()}

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Sends a request. Raises the exceptions of `Resolver.lookup` if no instance can be chosen."""
        routes, resolver = self._routes(), self._resolvers.get(_host(request.url))
        if resolver is None:
            return await routes.to_host(request.url).handle_async_request(request)
        service = await resolver._loaded_service(_connect_timeout(request))
        for attempt in _calls.attempts(service, request.url.scheme, _ERRORS):
            with attempt:
                sent = _to_instance(request, attempt.url)
                response = await routes.to_instance(request.url, sent.url).handle_async_request(sent)
                return _as_of_service(response, request, attempt)
        raise AssertionError("the attempts end with an exception")

    async def __aenter__(self) -> Self:
        # So the services are known before an outage.
        for resolver in self._resolvers.values():
            await resolver.__aenter__()
        return self

    async def aclose(self) -> None:
        """Ends the resolvers."""
        for resolver in self._resolvers.values():
            await resolver.close()


class Transport(_ByName):
    """Sends each request for one of `services` to an instance, and any other as httpx would. Survives a fork.

    A transport sees none of its client's options for connections and proxies. `mount` does.
    """

    def __init__(
        self, spine: _Spine, services: Iterable[str], *, breaker: _BreakerPolicy = _BREAKER, **options: Any
    ) -> None:
        """Creates a resolver for each service. `options` are those of `httpx.HTTPTransport`, such as `verify`."""
        super().__init__(spine, services, breaker, _own_routes(httpx.HTTPTransport, options))

    def close(self) -> None:
        """Closes the connections of this process. Another client may use the transport, so its resolvers go on."""
        for transport in self._routes().all():
            transport.close()


class AsyncTransport(_AsyncByName):
    """`Transport` for `httpx.AsyncClient` and `hms_spine.aio`."""

    def __init__(
        self, spine: _AsyncSpine, services: Iterable[str], *, breaker: _BreakerPolicy = _BREAKER, **options: Any
    ) -> None:
        """Creates a resolver for each service. `options` are those of `httpx.AsyncHTTPTransport`."""
        super().__init__(spine, services, breaker, _own_routes(httpx.AsyncHTTPTransport, options))

    async def aclose(self) -> None:
        """Ends the resolvers, and closes the connections of this process."""
        await super().aclose()
        for transport in self._routes().all():
            await transport.aclose()


@dataclass(frozen=True)
class _Routes[T]:
    """Transports as a client of httpx has them."""

    default: T
    #: The most specific pattern first. `None` stands for the default.
    mounts: Mapping[URLPattern, T | None]

    def to_host(self, url: httpx.URL) -> T:
        """Returns the transport for a host that is no service."""
        return next((each for pattern, each in self.mounts.items() if pattern.matches(url)), None) or self.default

    def to_instance(self, asked: httpx.URL, url: httpx.URL) -> T:
        """Returns the transport that is mounted for the service's name or the instance's URL, and is no proxy."""
        for pattern, transport in self.mounts.items():
            if (pattern.matches(url) or (pattern.host and pattern.matches(asked))) and not _is_proxy(transport):
                return transport or self.default
        return self.default

    def all(self) -> list[T]:
        return [self.default, *filter(None, self.mounts.values())]


def _own_routes[T](make: Callable[..., T], options: dict[str, Any]) -> Callable[[], _Routes[T]]:
    """Makes transports for each process. A client with a transport of its own ignores the environment's proxies."""
    proxy = options.pop("proxy", None)
    # Read now: on macOS, that is unsafe after a fork.
    proxies = {"all://": proxy} if proxy else get_environment_proxies() if options.get("trust_env", True) else {}

    def routes() -> _Routes[T]:
        mounts = {URLPattern(key): make(**options, proxy=url) if url else None for key, url in proxies.items()}
        return _Routes(make(**options), {pattern: mounts[pattern] for pattern in sorted(mounts)})

    return _PerProcess(routes).get


class _Hosts:
    """Pattern of a mount that matches the names of services."""

    # As `URLPattern` has it. So a second `mount` doesn't take this one for the program's own.
    host = ""

    def __init__(self, names: Collection[str]) -> None:
        self._names = names

    def matches(self, url: httpx.URL) -> bool:
        return _host(url) in self._names


def _is_proxy(transport: object) -> bool:
    # httpcore has four such pools.
    return type(getattr(transport, "_pool", None)).__name__.endswith("Proxy")


def _host(url: httpx.URL) -> str:
    return url.host.rstrip(".")


def _connect_timeout(request: httpx.Request) -> float | None:
    seconds: float | None = request.extensions.get("timeout", {}).get("connect")
    return seconds


def _to_instance(request: httpx.Request, instance: str) -> httpx.Request:
    base = httpx.URL(instance)
    url = base.copy_with(raw_path=base.raw_path.rstrip(b"/") + request.url.raw_path)
    headers = request.headers.copy()
    # The program may have set another one on purpose.
    if headers.get("Host") == request.url.netloc.decode():
        headers["Host"] = url.netloc.decode()
    return httpx.Request(request.method, url, headers=headers, stream=request.stream, extensions=request.extensions)


def _as_of_service(response: httpx.Response, request: httpx.Request, attempt: _calls.Attempt) -> httpx.Response:
    attempt.answered(response.status_code)
    if "Location" in response.headers:
        response.headers["Location"] = attempt.by_name(response.headers["Location"], str(request.url))
    response.stream = _Body(response.stream, attempt)
    return response


class _Body(httpx.SyncByteStream, httpx.AsyncByteStream):
    """Body of a response. Its first part ends the attempt, because an instance may hang after its headers."""

    def __init__(self, stream: Any, attempt: _calls.Attempt) -> None:
        self._stream = stream
        self._attempt = attempt
        attempt.awaits_body = True

    def __iter__(self) -> Iterator[bytes]:
        try:
            for part in self._stream:
                self._attempt.end()
                yield part
        except BaseException as error:
            self._attempt.end(error)
            raise

    async def __aiter__(self) -> AsyncIterator[bytes]:
        try:
            async for part in self._stream:
                self._attempt.end()
                yield part
        except BaseException as error:
            self._attempt.end(error)
            raise

    def close(self) -> None:
        self._attempt.end()
        self._stream.close()

    async def aclose(self) -> None:
        self._attempt.end()
        await self._stream.aclose()
