"""Tests of servers that hang or have no leader, and of what the client logs."""

import asyncio
import gc
import socket
import threading
from collections.abc import Callable, Iterator

import pytest

import hms_spine
from hms_spine import Forbidden, aio
from hms_spine.message import Answer, Request
from hms_spine.servers import Servers

from .conftest import AnySpine
from .registry import Registry
from .wait import until

URL = "http://localhost:8001"
READ = Request("GET", "/v1/health/service/photo", may_be_stale=True)


def plan(servers: Servers, request: Request, outcomes: dict[str, object]) -> list[str]:
    """Plays a request. `outcomes` has the status or the error of each host; a stale read succeeds at one with 500."""
    attempts, made = servers.round(), []
    for attempt in attempts._attempts(request):
        is_stale, outcome = "stale" in attempt.request.query, outcomes[attempt.server.host]
        made.append(f"{attempt.server.host}{' stale' * is_stale} {attempt.timeout:.0f}s")
        if isinstance(outcome, Exception):
            attempts.failed(attempt.server, outcome)
        elif attempts._settle(attempt, Answer(200 if is_stale or outcome == 200 else 500, b"No cluster leader")):
            break
    return made


@pytest.fixture
def three() -> Servers:
    return Servers(["http://a", "http://b", "http://c"], timeout=7)


def test_two_hung_servers_cost_a_second_each_and_only_once(three: Servers) -> None:
    outcomes = {"a": TimeoutError(), "b": TimeoutError(), "c": 500}
    assert plan(three, READ, outcomes) == ["a 1s", "b 1s", "c 1s", "c stale 1s"]
    assert plan(three, READ, outcomes) == ["c 1s", "c stale 1s"]


def test_slow_servers_still_get_the_whole_timeout(three: Servers) -> None:
    slow = dict.fromkeys("abc", TimeoutError())
    assert plan(three, Request("GET", "/"), slow) == ["a 1s", "b 1s", "c 1s", "a 7s", "b 7s", "c 7s"]
    assert plan(three, Request("GET", "/"), slow) == ["a 7s", "b 7s", "c 7s"]


def test_a_write_that_could_conflict_with_itself_is_not_hurried(three: Servers) -> None:
    assert plan(three, Request("PUT", "/"), {"a": TimeoutError(), "b": 200}) == ["a 7s", "b 7s"]


def test_a_blocking_query_is_short_only_if_there_is_another_server(three: Servers) -> None:
    waiting = Request("GET", "/").after(5, 20.0)
    assert plan(three, waiting, {"a": 200}) == ["a 4s"]
    assert plan(Servers("http://a", timeout=7), waiting, {"a": 200}) == ["a 28s"]


def test_without_a_leader_lookups_use_a_stale_list_and_say_so(
    spine: AnySpine, registry: Registry, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    spine.register("photo", URL)
    answer = registry.answer
    no_leader = (500, b"No cluster leader")
    monkeypatch.setattr(registry, "answer", lambda *request: answer(*request) if "stale" in request[1] else no_leader)
    assert [spine.lookup("photo"), spine.lookup("photo")] == [URL, URL]
    assert caplog.text.count("which may be old") == 1
    with spine.resolver("photo") as photo:
        assert photo.lookup() == URL
        assert photo.trouble is not None


@pytest.fixture
def hung() -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        yield f"http://127.0.0.1:{silent.getsockname()[1]}"


def test_a_hung_registry_keeps_no_program_from_starting_or_stopping(
    connect: Callable[..., AnySpine], hung: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("START", "STOP"):
        monkeypatch.setattr(f"hms_spine.serving._{name}_TIME_MAX", 0.01)
    with connect(hung, timeout=600).serving("photo", URL):
        pass


def test_a_refusal_after_the_start_is_logged_once_and_without_the_token(
    connect: Callable[..., AnySpine],
    registry: Registry,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr("hms_spine.serving.RETRY_INTERVAL", 0.01)
    refusals: list[object] = []
    registry.down = True
    with connect(registry.url, token="hunter2").serving("photo", URL):
        with monkeypatch.context() as patched:
            patched.setattr(registry, "answer", lambda *request: refusals.append(request) or (403, b"ACL not found"))
            until(lambda: len(refusals) > 10)
            registry.down = False
        until(lambda: registry.services)
    failures = [record.args[1] for record in caplog.records if "register 'photo" in record.message and record.args]
    assert failures[:2] == ["Unavailable", Forbidden.__name__]
    assert len(failures) == 2
    assert "hunter2" not in caplog.text


def test_a_resolver_has_its_first_list_before_its_first_use(registry: Registry) -> None:
    spine = hms_spine.Spine(registry.url)
    spine.register("photo", URL)
    photo = spine.resolver("photo")
    registry.down = True
    assert photo.lookup() == URL
    photo.close()


def test_dropped_resolvers_end_their_threads_and_tasks(registry: Registry) -> None:
    for _ in range(5):
        hms_spine.Spine(registry.url).resolver("dropped").instances()
    gc.collect()
    until(lambda: all(thread.name != "hms_spine: dropped" for thread in threading.enumerate()))

    async def main() -> None:
        await aio.Spine(registry.url).resolver("dropped").instances()
        others = asyncio.all_tasks() - {asyncio.current_task()}
        assert not others or not (await asyncio.wait(others, timeout=30))[1]

    asyncio.run(main())
