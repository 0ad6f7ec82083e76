"""Adapter for requests that calls a service by its name. It needs the extra `hms_spine[requests]`.

```python
session = requests.Session()
mount(session, Spine(), ["identity"])
session.get("http://identity/login", timeout=5)
```
"""

from collections.abc import Iterable, Mapping
from typing import Any
from urllib.parse import urlsplit

import requests
from requests.adapters import BaseAdapter, HTTPAdapter
from requests.exceptions import ChunkedEncodingError
from urllib3.exceptions import NewConnectionError

from . import _calls
from ._process import PerProcess as _PerProcess
from .breaker import BREAKER as _BREAKER
from .breaker import BreakerPolicy as _BreakerPolicy
from .core import Spine as _Spine
from .resolver import Resolver as _Resolver


def mount(
    session: requests.Session, spine: _Spine, services: Iterable[str], *, breaker: _BreakerPolicy = _BREAKER
) -> None:
    """Makes a session send each request for one of `services` to an instance. Other hosts keep its present adapters.

    The session then raises the exceptions of `Resolver.lookup` if no instance can be chosen.
    """
    resolvers = {host: spine.resolver(name, breaker=breaker) for host, name in _calls.host_names(services).items()}
    # A mount for each name would be a prefix, and miss URLs with a port or a user.
    for prefix in ("http://", "https://"):
        session.mount(prefix, _Adapter(resolvers, session.get_adapter(prefix)))


def _is_unsent(error: BaseException) -> bool:
    reason = getattr(error.args[0], "reason", None) if error.args else None
    return isinstance(error, requests.ConnectTimeout) or isinstance(reason, NewConnectionError)


_ERRORS = _calls.Errors(
    is_failure=lambda error: isinstance(error, (requests.ConnectionError, requests.Timeout, ChunkedEncodingError)),
    is_unsent=_is_unsent,
)


class _Adapter(BaseAdapter):
    """Adapter for one scheme. Its connections to instances survive a fork."""

    def __init__(self, resolvers: Mapping[str, _Resolver], for_other_hosts: BaseAdapter) -> None:
        super().__init__()
        self._resolvers = resolvers
        self._for_other_hosts = for_other_hosts
        self._direct = _PerProcess(HTTPAdapter)

    def send(self, request: requests.PreparedRequest, *arguments: Any, **options: Any) -> requests.Response:
        url = urlsplit(request.url or "")
        resolver = self._resolvers.get((url.hostname or "").rstrip("."))
        if resolver is None:
            return self._for_other_hosts.send(request, *arguments, **options)
        for attempt in _calls.attempts(resolver._loaded_service(), url.scheme, _ERRORS):
            with attempt:
                sent = request.copy()
                sent.url = attempt.url + request.path_url
                # A redirect adds the credential of the environment's proxy.
                sent.headers.pop("Proxy-Authorization", None)
                response = self._direct.get().send(sent, *arguments, **{**options, "proxies": {}})
                attempt.answered(response.status_code)
                if not options.get("stream"):
                    # An instance may hang after its headers. The session would read the body next.
                    _ = response.content
                if "Location" in response.headers:
                    response.headers["Location"] = attempt.by_name(response.headers["Location"], request.url or "")
                # Redirects, cookies and repeated requests go by the service's name.
                response.url, response.request = request.url or "", request
                vars(response)["connection"] = self
                return response
        raise AssertionError("the attempts end with an exception")

    def close(self) -> None:
        # A closed session may be used again, so the resolvers end only when it is dropped.
        self._direct.get().close()
        self._for_other_hosts.close()
