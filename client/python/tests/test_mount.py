"""Tests that calls by name keep the settings of a session of requests, or of a client of httpx."""

import asyncio
import copy
import io
import os
import weakref
from contextlib import ExitStack
from typing import Any

import httpx
import pytest
import requests
from requests.adapters import HTTPAdapter, Retry

from hms_spine import CircuitOpen, Spine, aio
from hms_spine import httpx as spine_httpx
from hms_spine.requests import mount

from .echo import Echo
from .registry import Registry
from .test_calls import register


class Impatient(HTTPAdapter):
    """Adapter with a default timeout, which `copy.copy` would lose."""

    def __init__(self) -> None:
        super().__init__(max_retries=Retry(total=1, read=False, status_forcelist=[503]))
        self.timeout = 0.5

    def send(self, request: requests.PreparedRequest, **options: Any) -> requests.Response:
        return super().send(request, **{**options, "timeout": self.timeout})


class Recording(HTTPAdapter):
    """Adapter that answers by itself."""

    def __init__(self) -> None:
        super().__init__()
        self.urls: list[str | None] = []

    def send(self, request: requests.PreparedRequest, **_: Any) -> requests.Response:
        self.urls.append(request.url)
        response = requests.Response()
        response.status_code, response.raw = 200, io.BytesIO()
        return response


def mounted(registry: Registry) -> requests.Session:
    mount(session := requests.Session(), Spine(registry.url), ["Photo"])
    return session


@pytest.mark.parametrize("prefix", ["http://", "http://photo/"])
@pytest.mark.parametrize("is_first", [True, False])
def test_the_sessions_adapter_sends_in_any_order_of_mounting(
    registry: Registry, echo: Echo, other: Echo, prefix: str, is_first: bool
) -> None:
    register(registry, echo.url)
    session = requests.Session()
    session.proxies = {"http": other.url}
    steps = [lambda: session.mount(prefix, Impatient()), lambda: mount(session, Spine(registry.url), ["Photo"])]
    for step in steps if is_first else reversed(steps):
        step()
    with pytest.raises(requests.exceptions.RetryError):
        session.get("http://photo/503")
    assert (len(echo.requests), other.requests) == (2, [])
    with pytest.raises(requests.ReadTimeout):
        session.get("http://photo/hang")
    with pytest.raises(requests.exceptions.RetryError):
        session.get("http://photo/503")
    with pytest.raises(CircuitOpen):
        session.get("http://photo/200")


def test_an_https_instance_gets_the_settings_for_https(registry: Registry, echo: Echo) -> None:
    register(registry, url := echo.url.replace("http", "https"))
    session = mounted(registry)
    session.mount("https://", adapter := Recording())
    session.get("http://photo/a")
    mount(client := requests.Session(), Spine(registry.url), ["Photo"])
    client.mount("http://photo", adapter)
    client.get("http://photo/b")
    assert adapter.urls == [f"{url}/a", f"{url}/b"]

    for pattern in ("https://", "all://photo"):
        own = httpx.MockTransport(lambda request: httpx.Response(200, text=str(request.url)))
        spine_httpx.mount(by_name := httpx.Client(mounts={pattern: own}), Spine(registry.url), ["Photo"])
        assert by_name.get("http://photo/c").text == f"{url}/c"


def test_a_session_may_be_mounted_twice_copied_and_dropped(registry: Registry, echo: Echo) -> None:
    register(registry, echo.url)
    Spine(registry.url).register("users", echo.url)
    session = mounted(registry)
    mount(session, Spine(registry.url), ["users"])
    session, dropped = copy.copy(session), weakref.ref(session)
    assert dropped() is None
    assert [session.get(f"http://{name}/200").status_code for name in ("photo", "users")] == [200, 200]


def test_cookies_of_a_response_belong_to_the_service(registry: Registry, echo: Echo) -> None:
    register(registry, echo.url)
    cookies = mounted(registry).get("http://photo/200").cookies
    mounted(registry).get("http://photo/200", cookies=cookies)
    assert echo.requests[-1][1]["Cookie"] == "flavor=plain"


def test_each_of_many_instances_keeps_its_connection(registry: Registry) -> None:
    with ExitStack() as stack:
        servers = [stack.enter_context(Echo("HTTP/1.1")) for _ in range(30)]
        register(registry, *(server.url for server in servers))
        session = stack.enter_context(mounted(registry))
        for _ in range(300):
            session.get("http://photo/200")
        assert sum(len(server.callers) for server in servers) <= 30


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_a_forked_process_shares_no_connection(registry: Registry) -> None:
    with Echo("HTTP/1.1") as server:
        register(registry, server.url)
        session = mounted(registry)
        session.get("http://photo/200")
        if (child := os.fork()) == 0:
            try:
                session.get("http://photo/200", timeout=30)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        session.get("http://photo/200")
        assert (len(server.requests), len(server.callers)) == (3, 2)


@pytest.mark.parametrize(
    ("instance", "location", "followed"),
    [
        ("http://host.test:80", "http://host.test/b?c#d", "http://photo/b?c#d"),
        ("https://HOST.test/base", "https://host.test:443/base/b", "http://photo/b"),
        ("http://host.test:80", "https://host.test/b", "https://host.test/b"),
        ("http://host.test/base", "http://host.test/basement", "http://host.test/basement"),
        ("http://host.test", "http://host.test:81/b", "http://host.test:81/b"),
    ],
)
def test_a_redirect_to_the_instance_goes_by_name_whatever_its_spelling(
    registry: Registry, instance: str, location: str, followed: str
) -> None:
    register(registry, instance)
    redirects = httpx.MockTransport(lambda _: httpx.Response(302, headers={"Location": location}))
    spine_httpx.mount(client := httpx.Client(transport=redirects), Spine(registry.url), ["Photo"])
    assert client.get("http://photo/a").headers["Location"] == followed


def test_a_clients_proxy_gets_only_other_hosts(registry: Registry, echo: Echo, other: Echo) -> None:
    register(registry, echo.url)
    spine_httpx.mount(client := httpx.Client(proxy=other.url), Spine(registry.url), ["Photo"])
    client.get("http://photo/200")
    client.get("http://photo.test/201")

    async def main() -> None:
        spine_httpx.mount(client := httpx.AsyncClient(proxy=other.url), aio.Spine(registry.url), ["Photo"])
        async with client:
            await client.get("http://photo/200")
            await client.get("http://photo.test/201")
        assert len(asyncio.all_tasks()) == 1, "the resolver has ended"

    asyncio.run(main())
    paths = [[path for path, _, _ in server.requests] for server in (echo, other)]
    assert paths == [["/200"] * 2, ["http://photo.test/201"] * 2]


def test_a_client_may_ignore_the_environments_proxy(
    registry: Registry, echo: Echo, other: Echo, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("http_proxy", other.url)
    monkeypatch.setenv("no_proxy", "")
    spine_httpx.mount(client := httpx.Client(trust_env=False), Spine(registry.url), ["Photo"])
    client.get(echo.url)
    httpx.Client(transport=spine_httpx.Transport(Spine(registry.url), ["Photo"], trust_env=False)).get(echo.url)
    assert (len(echo.requests), other.requests) == (2, [])


def test_a_transport_reads_the_environment_when_it_is_made(
    registry: Registry, echo: Echo, other: Echo, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As httpx does: on macOS, reading the system's proxies after a fork is unsafe."""
    client = httpx.Client(transport=spine_httpx.Transport(Spine(registry.url), ["Photo"]))
    monkeypatch.setenv("http_proxy", other.url)
    monkeypatch.setenv("no_proxy", "")
    client.get(echo.url)
    assert other.requests == []


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_wrong_settings_are_refused_at_once(registry: Registry, other: Echo) -> None:
    spine = Spine(registry.url)
    with pytest.raises(FileNotFoundError):
        spine_httpx.Transport(spine, ["Photo"], verify="/missing")
    with pytest.raises(TypeError, match="verfy"):
        spine_httpx.AsyncTransport(aio.Spine(registry.url), ["Photo"], verfy=False)
    with pytest.raises(TypeError, match="hms_spine.aio.Spine"):
        spine_httpx.mount(httpx.AsyncClient(), spine, ["Photo"])
    for transport in (httpx.HTTPTransport(proxy=other.url), spine_httpx.Transport(spine, ["users"])):
        with pytest.raises((ValueError, TypeError), match="own transport"):
            spine_httpx.mount(httpx.Client(transport=transport), spine, ["Photo"])
