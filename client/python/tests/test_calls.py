"""Tests of calls to a service by its name, through httpx and requests, and of what counts for a circuit breaker."""

import asyncio
import socket
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

import httpx
import pytest
import requests

from hms_spine import CircuitOpen, NotFound, Spine, SpineError, Unavailable, aio
from hms_spine import httpx as spine_httpx
from hms_spine.httpx import AsyncTransport, Transport
from hms_spine.requests import mount

from . import bridge
from .echo import Echo
from .registry import Registry
from .wait import until

#: Sends a request with a method, a URL and a body, and returns the response of either package.
Send = Callable[..., Any]


@pytest.fixture(params=["httpx", "httpx with asyncio", "mounted httpx", "mounted httpx with asyncio", "requests"])
def connect(request: pytest.FixtureRequest, registry: Registry) -> Iterator[Callable[[], Send]]:
    """Function that makes a client for the service `Photo`."""
    loop = bridge.Loop()

    def make() -> Send:
        if request.param == "requests":
            session = requests.Session()
            mount(session, Spine(registry.url, token="hunter2"), ["Photo"])
            return lambda method, url, body=b"", timeout=30: session.request(method, url, data=body, timeout=timeout)
        if not request.param.endswith("asyncio"):
            spine = Spine(registry.url, token="hunter2")
            if request.param.startswith("mounted"):
                spine_httpx.mount(client := httpx.Client(follow_redirects=True), spine, ["Photo"])
            else:
                client = httpx.Client(transport=Transport(spine, ["Photo"]), follow_redirects=True)
            return lambda method, url, body=b"", timeout=30: client.request(method, url, content=body, timeout=timeout)
        for_tasks = aio.Spine(registry.url, token="hunter2")
        if request.param.startswith("mounted"):
            spine_httpx.mount(tasks := httpx.AsyncClient(follow_redirects=True), for_tasks, ["Photo"])
        else:
            tasks = httpx.AsyncClient(transport=AsyncTransport(for_tasks, ["Photo"]), follow_redirects=True)
        return lambda method, url, body=b"", timeout=30: loop.run(
            tasks.request(method, url, content=body, timeout=timeout)
        )

    yield make
    loop.close()


def register(registry: Registry, *urls: str) -> None:
    for url in urls:
        Spine(registry.url).register("Photo", url)


def test_a_request_reaches_the_instance_without_the_token(
    connect: Callable[[], Send], registry: Registry, echo: Echo
) -> None:
    register(registry, echo.url + "/base")
    send = connect()
    assert send("POST", "http://photo:99/a%20b/201?c=d", b"body").status_code == 201
    ((path, headers, body),) = echo.requests
    assert (path, f"http://{headers['Host']}", body) == ("/base/a%20b/201?c=d", echo.url, b"body")
    assert "hunter2" not in str(headers)
    assert str(send("GET", "http://photo/moved").url) == "http://photo/200"


@pytest.mark.parametrize(
    ("path", "counts"), [("404", False), ("500", False), ("503", True), ("drop", True), ("hang", True), ("stall", True)]
)
def test_only_an_instance_that_cannot_serve_opens_its_breaker(
    connect: Callable[[], Send], registry: Registry, echo: Echo, path: str, counts: bool
) -> None:
    register(registry, echo.url)
    send = connect()
    send("GET", "http://photo/200")
    for _ in range(3):
        if path.isdigit():
            assert send("GET", f"http://photo/{path}").status_code == int(path)
        else:
            with pytest.raises((httpx.TransportError, requests.RequestException)):
                send("GET", f"http://photo/{path}", timeout=0.1 if path in ("hang", "stall") else 30)
    if counts:
        with pytest.raises(CircuitOpen):
            send("GET", "http://photo/200")
    else:
        assert send("GET", "http://photo/200").status_code == 200


def test_only_a_request_that_cannot_have_arrived_goes_to_another_instance(
    connect: Callable[[], Send], registry: Registry, echo: Echo, other: Echo
) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        register(registry, f"http://127.0.0.1:{closed.getsockname()[1]}")
        with pytest.raises((httpx.ConnectError, requests.ConnectionError)):
            connect()("GET", "http://photo/200")
        register(registry, echo.url, other.url)
        send = connect()
        assert {send("POST", "http://photo/200", b"body").status_code for _ in range(20)} == {200}
        with pytest.raises((httpx.TransportError, requests.ConnectionError)):
            send("POST", "http://photo/drop", b"body")
    assert [body for _, _, body in echo.requests + other.requests] == [b"body"] * 21


def test_only_other_hosts_use_the_proxy_and_only_services_the_registry(
    connect: Callable[[], Send], registry: Registry, echo: Echo, other: Echo, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("http_proxy", other.url)
    monkeypatch.setenv("no_proxy", "localhost")
    with pytest.raises(NotFound):
        connect()("GET", "http://photo/200")
    register(registry, echo.url)
    send = connect()
    for url in ["http://photo/200", "http://photo.test/201", f"http://localhost:{echo.server_port}/202"]:
        send("GET", url)
    paths = [[path for path, _, _ in server.requests] for server in (echo, other)]
    assert paths == [["/200", "/202"], ["http://photo.test/201"]]
    assert not any("photo.test" in request or "localhost" in request for request in registry.requests)


def test_a_silent_registry_delays_the_first_request_by_its_timeout_at_most(
    connect: Callable[[], Send], registry: Registry, echo: Echo, monkeypatch: pytest.MonkeyPatch
) -> None:
    register(registry, echo.url)
    awake, answer = threading.Event(), registry.answer
    monkeypatch.setattr(registry, "answer", lambda *request: awake.wait() and answer(*request))
    send, began = connect(), time.monotonic()
    with pytest.raises(Unavailable):
        send("GET", "http://photo/200", timeout=0.1)
    took = time.monotonic() - began
    awake.set()
    assert took < 3
    assert send("GET", "http://photo/200").status_code == 200


def test_https_is_never_downgraded(connect: Callable[[], Send], registry: Registry, echo: Echo) -> None:
    register(registry, echo.url)
    with pytest.raises(SpineError, match="has an https:// URL"):
        connect()("GET", "https://photo/200")
    assert echo.requests == []


@pytest.mark.parametrize("name", ["", "http://photo", "photo:80", "team/photo"])
def test_a_name_that_no_url_can_have_is_refused(registry: Registry, name: str) -> None:
    with pytest.raises(ValueError, match="can't be the host"):
        Transport(Spine(registry.url), [name])


@pytest.mark.parametrize(
    "get",
    [
        lambda url: httpx.get(url, trust_env=False).raise_for_status(),
        lambda url: requests.get(url, proxies={"http": ""}, timeout=30).raise_for_status(),
        lambda url: urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url),
    ],
    ids=["httpx", "requests", "urllib"],
)
def test_in_a_call_block_4xx_does_not_count_and_5xx_does(
    registry: Registry, echo: Echo, get: Callable[[str], object]
) -> None:
    register(registry, echo.url)
    with Spine(registry.url).resolver("Photo") as photo:
        for status in [404] * 4 + [500] * 3:
            with (
                pytest.raises((httpx.HTTPStatusError, requests.HTTPError, urllib.error.HTTPError)),
                photo.call() as url,
            ):
                get(f"{url}/{status}")
        with pytest.raises(CircuitOpen):
            photo.lookup()


def test_a_timeout_around_a_call_block_counts(registry: Registry) -> None:
    register(registry, "http://localhost:8001")

    async def main() -> None:
        async with aio.Spine(registry.url).resolver("Photo") as photo:

            async def hang(has_begun: asyncio.Event) -> None:
                async with photo.call():
                    has_begun.set()
                    await asyncio.Event().wait()

            for _ in range(3):
                has_begun = asyncio.Event()
                hanging = asyncio.ensure_future(hang(has_begun))
                await has_begun.wait()
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(hanging, 0.1)
            with pytest.raises(CircuitOpen):
                await photo.lookup()

    asyncio.run(main())


def test_calls_that_are_cancelled_together_count_once(registry: Registry) -> None:
    register(registry, "http://localhost:8001")

    async def main() -> None:
        async with aio.Spine(registry.url).resolver("Photo") as photo:

            async def call() -> None:
                async with photo.call():
                    await asyncio.Event().wait()

            await photo.lookup()
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(asyncio.gather(call(), call(), call()), 0.2)
            assert await photo.lookup() == "http://localhost:8001"

    asyncio.run(main())


def test_a_transport_follows_its_service_after_its_first_client(registry: Registry, echo: Echo, other: Echo) -> None:
    register(registry, echo.url)
    transport = Transport(Spine(registry.url), ["Photo"])

    def call() -> bool:
        with httpx.Client(transport=transport) as client:
            client.get("http://photo/200")
        return bool(other.requests)

    call()
    register(registry, other.url)
    until(call)
