"""Calls in the README and in the first steps, each page's example as a function, without the web frameworks."""
# ruff: noqa: SIM117

import httpx
import requests

from hms_spine import Spine, aio
from hms_spine.exceptions import (
    CircuitOpen,
    Conflict,
    Forbidden,
    Hidden,
    LockBusy,
    LockLost,
    NonePasses,
    NotFound,
    SpineError,
    Unavailable,
)
from hms_spine.httpx import AsyncTransport, Transport
from hms_spine.requests import mount

ERRORS: list[type[SpineError]] = [
    CircuitOpen,
    Conflict,
    Forbidden,
    Hidden,
    LockBusy,
    LockLost,
    NonePasses,
    NotFound,
    Unavailable,
]


def first_steps() -> None:
    spine = Spine("http://localhost:8500")
    spine.register("identity", "http://localhost:8001", check_path="/", check_interval=2)
    print(spine.lookup("identity"))


def connections() -> None:
    Spine()
    Spine(["http://n1:8500", "http://n2:8500"])
    Spine(context="prod")
    Spine("https://registry:8501", ca_file="ca.pem", token_file="/run/secrets/spine")


def web_server() -> None:
    httpx.Client(transport=Transport(Spine(), ["users"]))
    serving = Spine().serving("identity", "http://127.0.0.1:8001")
    serving.start()
    serving.stop()


async def asynchronous_server() -> None:
    spine = aio.Spine()
    client = httpx.AsyncClient(transport=AsyncTransport(spine, ["users"]))
    async with client, spine.serving("identity", "http://127.0.0.1:8001"):
        async with spine.resolver("identity") as identity, identity.call() as url:
            (await client.get(url + "/login")).raise_for_status()


def calls(spine: Spine) -> None:
    mount(requests.Session(), spine, ["identity", "users"])
    with spine.resolver("identity") as identity, identity.call() as url:
        httpx.get(url + "/login").raise_for_status()


def keys(spine: Spine) -> None:
    spine.put("app/color", "blue")
    if entry := spine.get("app/color"):
        print(entry.value.decode(), entry.text)
        spine.put("app/color", "green", expected=entry.index)
    spine.list_keys("app/")["app/color"]
    spine.delete("app/color")
    for entry in spine.watch("app/color"):
        print(entry)


def locks(spine: Spine) -> None:
    with spine.lock("jobs/nightly", timeout=60) as lock:
        lock.check()
        print(lock.fence)


def versions(spine: Spine) -> None:
    spine.register("identity", "http://localhost:8001", version="v1", weight=80)
    spine.lookup("identity", version="v2")
    spine.deregister("identity", "http://localhost:8001")


def secrets(spine: Spine) -> None:
    version: int = spine.put_secret("app/db", "hunter2")
    spine.rotate_secret("app/db")
    print(spine.secret("app/db").decode(), spine.secret("app/db", version=version))
