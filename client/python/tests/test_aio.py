"""Tests of the client for asyncio alone: cancellation, many resolvers in one thread, and several event loops."""

import asyncio
import socket
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from hms_spine import aio

from .echo import Echo
from .registry import Registry

URL = "http://localhost:8002"


async def until(condition: Callable[[], bool]) -> None:
    async def wait() -> None:
        while not condition():
            await asyncio.sleep(0.005)

    await asyncio.wait_for(wait(), 30.0)


def test_a_cancelled_call_hangs_up() -> None:
    """Cancelling a call closes its connection."""
    received = asyncio.run(_cancel_lookup())
    assert received == b""


async def _cancel_lookup() -> bytes:
    """Cancels a lookup, and returns the data that the server received after the request."""
    has_request = asyncio.Event()
    after_request: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    async def never_respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        has_request.set()
        after_request.set_result(await reader.read())
        writer.close()

    server = await asyncio.start_server(never_respond, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    lookup = asyncio.create_task(aio.Spine(f"http://127.0.0.1:{port}").lookup("photo"))
    await has_request.wait()
    lookup.cancel()
    with pytest.raises(asyncio.CancelledError):
        await lookup
    received = await asyncio.wait_for(after_request, 30.0)
    server.close()
    return received


def test_fifty_services_are_followed_without_a_thread_more(registry: Registry) -> None:
    """Resolvers for asyncio start no threads."""
    names = [f"svc-{number}" for number in range(50)]

    async def main() -> None:
        spine = aio.Spine(registry.url)
        await asyncio.gather(*(spine.register(name, URL) for name in names))
        resolvers = [spine.resolver(name) for name in names]
        found = await asyncio.gather(*(resolver.lookup() for resolver in resolvers))
        assert found == [URL] * len(names)
        await until(lambda: registry.waiting == len(names))
        client_threads = {thread for thread in threading.enumerate() if "process_request_thread" not in thread.name}
        assert client_threads <= before
        await asyncio.gather(*(resolver.close() for resolver in resolvers))

    before = set(threading.enumerate())
    asyncio.run(main())


def test_a_resolver_outlives_its_event_loop(registry: Registry) -> None:
    """A resolver can be used again in another event loop."""
    spine = aio.Spine(registry.url)
    resolver = spine.resolver("photo")

    async def main() -> str:
        await spine.register("photo", URL)
        return await resolver.lookup()

    assert asyncio.run(main()) == URL
    assert asyncio.run(main()) == URL


def test_a_resolver_serves_event_loops_in_several_threads(registry: Registry, monkeypatch: pytest.MonkeyPatch) -> None:
    """Flask runs each async view in a new event loop."""
    spine = aio.Spine(registry.url)
    asyncio.run(spine.register("photo", URL))
    resolver, all_wait, answer = spine.resolver("photo"), threading.Event(), registry.answer
    monkeypatch.setattr(registry, "answer", lambda *request: all_wait.wait() and answer(*request))
    barrier = threading.Barrier(4, all_wait.set, timeout=30)

    async def view() -> str:
        async with resolver:
            lookup = asyncio.create_task(resolver.lookup())
            await asyncio.sleep(0)
            await asyncio.to_thread(barrier.wait)
            return await asyncio.wait_for(lookup, 30)

    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(lambda _: asyncio.run(view()), range(4))) == [URL] * 4


def test_a_resolver_is_not_held_by_an_event_loop_that_has_stopped(registry: Registry) -> None:
    spine = aio.Spine(registry.url)
    resolver = spine.resolver("photo")
    with asyncio.Runner() as stopped:
        assert stopped.run(resolver.instances()) == ()
        asyncio.run(spine.register("photo", URL))
        assert asyncio.run(resolver.lookup()) == URL


@pytest.mark.parametrize(("is_bound", "connections"), [(False, 1), (True, 2)])
def test_a_kept_connection_changes_its_event_loop_except_on_windows(
    monkeypatch: pytest.MonkeyPatch, is_bound: bool, connections: int
) -> None:
    monkeypatch.setattr("hms_spine.aio._connection._SOCKETS_KEEP_THEIR_LOOP", is_bound, raising=False)
    with Echo("HTTP/1.1") as server:
        spine = aio.Spine(server.url)

        async def twice() -> None:
            assert [await spine.get("404"), await spine.get("404")] == [None, None]

        asyncio.run(twice())
        asyncio.run(twice())
        assert len(server.callers) == connections


def test_a_silent_first_address_of_a_name_is_passed(registry: Registry, monkeypatch: pytest.MonkeyPatch) -> None:
    # The kernel drops attempts to connect to a listener whose queue is full.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        ports = (full.getsockname()[1], registry.port)
        addresses = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port)) for port in ports]
        monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: addresses)
        assert asyncio.run(aio.Spine("http://registry.test").get("key")) is None


def test_cancelling_who_waits_for_the_first_answer_does_not_end_following(registry: Registry) -> None:
    """A resolver continues its updates if the first lookup is cancelled."""
    async def main() -> None:
        spine = aio.Spine(registry.url)
        async with spine.resolver("photo") as resolver:
            first = asyncio.create_task(resolver.lookup())
            await asyncio.sleep(0)
            first.cancel()
            await spine.register("photo", URL)
            found: list[str] = []

            async def look_up() -> None:
                while not found:
                    try:
                        found.append(await resolver.lookup())
                    except Exception:
                        await asyncio.sleep(0.005)

            await asyncio.wait_for(look_up(), 30.0)
            assert found == [URL]

    asyncio.run(main())


def test_a_call_can_be_cancelled_at_every_step() -> None:
    """A lost cancellation would leave a waiter in the queue of a lock."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1024)
        writer.write(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")
        writer.close()

    async def main() -> None:
        server = await asyncio.start_server(respond, "127.0.0.1", 0)
        spine = aio.Spine(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}")
        for steps in range(40):
            call = asyncio.create_task(spine.get("key"))
            for _ in range(steps):
                await asyncio.sleep(0)
            is_running = call.cancel()
            await asyncio.wait([call])
            assert call.cancelled() == is_running, steps
        server.close()

    asyncio.run(main())


def test_a_response_that_arrives_while_the_loop_is_blocked_is_no_timeout() -> None:
    """The server has answered in time, so it mustn't count as silent."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n")
        writer.close()
        threading.Event().wait(1.1)

    async def main() -> None:
        async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
            spine = aio.Spine(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", timeout=1.0)
            assert await spine.get("key") is None

    asyncio.run(main())
