"""Transports for httpx that call a service by its name. They need the extra `hms_spine[httpx]`.

```python
client = httpx.Client(transport=Transport(Spine(), ["identity"]))
client.get("http://identity/login")
```
"""

import urllib.request
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from typing import Any, Self

import httpx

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


class Transport(httpx.BaseTransport):
    """Sends each request for one of `services` to an instance, and any other as httpx would. Survives a fork."""

    def __init__(
        self, spine: _Spine, services: Iterable[str], *, breaker: _BreakerPolicy = _BREAKER, **options: Any
    ) -> None:
        """Creates a resolver for each service. `options` are those of `httpx.HTTPTransport`, such as `verify`."""
        if isinstance(spine, _AsyncSpine):
            raise TypeError("`Transport` takes `hms_spine.Spine`; with `hms_spine.aio`, use `AsyncTransport`")
        names = _calls.host_names(services)
        self._resolvers = {host: spine.resolver(name, breaker=breaker) for host, name in names.items()}
        self._routes = _PerProcess(lambda: _Routes(httpx.HTTPTransport, options))

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """Sends a request. Raises the exceptions of `Resolver.lookup` if no instance can be chosen."""
        routes, resolver = self._routes.get(), self._resolvers.get(request.url.host.rstrip("."))
        if resolver is None:
            return routes.to_host(request.url).handle_request(request)
        for attempt in _calls.attempts(resolver._loaded_service(), request.url.scheme, _ERRORS):
            with attempt:
                response = routes.direct.handle_request(_to_instance(request, attempt.url))
                return _as_of_service(response, request, attempt)
        raise AssertionError("the attempts end with an exception")

    def close(self) -> None:
        """Closes the connections of this process. Another client may use the transport, so its resolvers go on."""
        for transport in self._routes.get().all():
            transport.close()


class AsyncTransport(httpx.AsyncBaseTransport):
    """`Transport` for `httpx.AsyncClient` and `hms_spine.aio`."""

    def __init__(
        self, spine: _AsyncSpine, services: Iterable[str], *, breaker: _BreakerPolicy = _BREAKER, **options: Any
    ) -> None:
        """Creates a resolver for each service. `options` are those of `httpx.AsyncHTTPTransport`."""
        if isinstance(spine, _Spine):
            raise TypeError("`AsyncTransport` takes `hms_spine.aio.Spine`; without asyncio, use `Transport`")
        names = _calls.host_names(services)
        self._resolvers = {host: spine.resolver(name, breaker=breaker) for host, name in names.items()}
        self._routes = _PerProcess(lambda: _Routes(httpx.AsyncHTTPTransport, options))

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Sends a request. Raises the exceptions of `Resolver.lookup` if no instance can be chosen."""
        routes, resolver = self._routes.get(), self._resolvers.get(request.url.host.rstrip("."))
        if resolver is None:
            return await routes.to_host(request.url).handle_async_request(request)
        for attempt in _calls.attempts(await resolver._loaded_service(), request.url.scheme, _ERRORS):
            with attempt:
                response = await routes.direct.handle_async_request(_to_instance(request, attempt.url))
                return _as_of_service(response, request, attempt)
        raise AssertionError("the attempts end with an exception")

    async def __aenter__(self) -> Self:
        # So the services are known before an outage.
        for resolver in self._resolvers.values():
            await resolver.__aenter__()
        return self

    async def aclose(self) -> None:
        """Ends the resolvers, and closes the connections of this process."""
        for resolver in self._resolvers.values():
            await resolver.close()
        for transport in self._routes.get().all():
            await transport.aclose()


class _Routes[T]:
    """Transports of httpx in one process. A client with a transport of its own ignores the environment's proxies."""

    def __init__(self, make: Callable[..., T], options: dict[str, Any]) -> None:
        self._make = make
        self._options = options
        self._proxies = urllib.request.getproxies() if options.get("trust_env", True) else {}
        self._by_proxy: dict[object, T] = {}
        self.direct = make(**{**options, "proxy": None})

    def to_host(self, url: httpx.URL) -> T:
        """Returns the transport for a host that is no service."""
        proxy = self._options.get("proxy") or self._proxy_of_environment(url)
        if proxy is None:
            return self.direct
        if proxy not in self._by_proxy:
            self._by_proxy[proxy] = self._make(**{**self._options, "proxy": proxy})
        return self._by_proxy[proxy]

    def all(self) -> list[T]:
        return [self.direct, *self._by_proxy.values()]

    def _proxy_of_environment(self, url: httpx.URL) -> str | None:
        proxy = self._proxies.get(url.scheme) or self._proxies.get("all")
        if not proxy or urllib.request.proxy_bypass(url.netloc.decode()):
            return None
        return proxy if "://" in proxy else f"http://{proxy}"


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
