"""Adapter for requests that calls a service by its name. It needs the extra `hms_spine[requests]`.

```python
session = requests.Session()
mount(session, Spine(), ["identity"])
session.get("http://identity/login", timeout=5)
```
"""

from collections.abc import Callable, Iterable, Mapping
from functools import cache
from typing import Any
from urllib.parse import urlsplit
from weakref import WeakKeyDictionary

import requests
from requests.adapters import DEFAULT_POOLSIZE, BaseAdapter, HTTPAdapter
from requests.cookies import RequestsCookieJar, extract_cookies_to_jar
from requests.exceptions import ChunkedEncodingError, RetryError
from urllib3 import PoolManager, Timeout
from urllib3.exceptions import NewConnectionError, ResponseError

from . import _calls
from ._process import PerProcess as _PerProcess
from .breaker import BREAKER as _BREAKER
from .breaker import BreakerPolicy as _BreakerPolicy
from .core import Spine as _Spine
from .resolver import Resolver as _Resolver

# Number of hosts for which each adapter that has called an instance keeps connections in this process.
_POOL_COUNTS = _PerProcess(WeakKeyDictionary[PoolManager, int])


def mount(
    session: requests.Session, spine: _Spine, services: Iterable[str], *, breaker: _BreakerPolicy = _BREAKER
) -> None:
    """Makes a session send each request for one of `services` to an instance, through the session's own adapters.

    Those may be mounted before or afterwards. The session raises the exceptions of `Resolver.lookup` if no instance can
    be chosen.
    """
    resolvers = {host: spine.resolver(name, breaker=breaker) for host, name in _calls.host_names(services).items()}
    # An adapter in the session's table would hide the program's own, or be replaced by a later one.
    if not isinstance(session, _ByName):
        kind: Any = type(session)
        session.__class__ = _with_names(kind)
    vars(session)["_spine_resolvers"] = vars(session).get("_spine_resolvers", {}) | resolvers


class _ByName(requests.Session):
    """Session that looks at the host of a URL before it chooses an adapter."""

    _spine_resolvers: Mapping[str, _Resolver]

    def get_adapter(self, url: str) -> BaseAdapter:
        resolver = self._spine_resolvers.get((urlsplit(url).hostname or "").rstrip("."))
        if resolver is None:
            return super().get_adapter(url)
        instances = sum(len(each._service._instances or ()) for each in self._spine_resolvers.values())
        return _Adapter(resolver, super().get_adapter, instances)


@cache
def _with_names(kind: Any) -> type[requests.Session]:
    # A copy of a session gets the attributes in `__attrs__`.
    return type(kind.__name__, (_ByName, kind), {"__attrs__": [*kind.__attrs__, "_spine_resolvers"]})


def _is_failure(error: BaseException) -> bool:
    if isinstance(error, RetryError):
        return any(ResponseError.SPECIFIC_ERROR.format(status_code=n) in str(error) for n in _calls.FAILURE_STATUSES)
    return isinstance(error, (requests.ConnectionError, requests.Timeout, ChunkedEncodingError))


def _is_unsent(error: BaseException) -> bool:
    reason = getattr(error.args[0], "reason", None) if error.args else None
    return isinstance(error, requests.ConnectTimeout) or isinstance(reason, NewConnectionError)


_ERRORS = _calls.Errors(_is_failure, _is_unsent)


class _Adapter(BaseAdapter):
    """Sends a request for a service to one of its instances."""

    def __init__(self, resolver: _Resolver, own_adapter: Callable[[str], BaseAdapter], instances: int) -> None:
        super().__init__()
        self._resolver = resolver
        self._own_adapter = own_adapter
        self._instances = instances

    def send(self, request: requests.PreparedRequest, *arguments: Any, **options: Any) -> requests.Response:
        asked = request.url or ""
        scheme = urlsplit(asked).scheme
        service = self._resolver._loaded_service(_connect_timeout(options.get("timeout")))
        for attempt in _calls.attempts(service, scheme, _ERRORS):
            with attempt:
                sent = request.copy()
                sent.url = attempt.url + request.path_url
                # A redirect adds the credential of the environment's proxy.
                sent.headers.pop("Proxy-Authorization", None)
                adapter = self._own_adapter(asked)
                # None is mounted for the name. The instance may have another scheme, and need its settings for TLS.
                if adapter is self._own_adapter(f"{scheme}://"):
                    adapter = self._own_adapter(sent.url)
                _prepare_pools(adapter, self._instances)
                response = adapter.send(sent, *arguments, **{**options, "proxies": {}})
                attempt.answered(response.status_code)
                if not options.get("stream"):
                    # An instance may hang after its headers. The session would read the body next.
                    _ = response.content
                if "Location" in response.headers:
                    response.headers["Location"] = attempt.by_name(response.headers["Location"], asked)
                # Redirects, cookies and repeated requests go by the service's name.
                response.url, response.request, response.cookies = asked, request, RequestsCookieJar()
                extract_cookies_to_jar(response.cookies, request, response.raw)  # type: ignore[no-untyped-call]
                vars(response)["connection"] = self
                return response
        raise AssertionError("the attempts end with an exception")

    def close(self) -> None:
        """Does nothing: the session closes its own adapters."""


def _connect_timeout(timeout: object) -> float | None:
    if isinstance(timeout, Timeout):
        timeout = timeout.connect_timeout
    seconds = timeout[0] if isinstance(timeout, tuple) else timeout
    return seconds if isinstance(seconds, (int, float)) else None


def _prepare_pools(adapter: BaseAdapter, instances: int) -> None:
    """Gives an adapter room for connections to each instance, and none that it has inherited by a fork."""
    if isinstance(adapter, HTTPAdapter):
        counts, manager = _POOL_COUNTS.get(), adapter.poolmanager
        for_other_hosts = getattr(adapter, "_pool_connections", DEFAULT_POOLSIZE)
        if counts.get(manager, 0) < for_other_hosts + instances:
            # With room to grow, because this drops the idle connections.
            counts[manager] = for_other_hosts + 2 * instances
            manager.pools = PoolManager(counts[manager]).pools
