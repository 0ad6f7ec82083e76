"""Tests of both kinds of `Spine.serving`, which keeps an instance registered while a block runs."""

import asyncio
import os
import threading

import pytest

from hms_spine import SpineError
from hms_spine.aio.serving import Serving as AioServing
from hms_spine.serving import Rhythm, Serving

from .conftest import AnySpine
from .registry import Registry
from .wait import until

URL = "http://localhost:5002"
KEY = "services/email-svc"
BEAT = "PUT /v1/agent/service/register"


@pytest.fixture(autouse=True)
def fast(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if "registry" in request.fixturenames:
        for name in ("FIRST", "REPEAT", "RETRY"):
            monkeypatch.setattr(f"hms_spine.serving.{name}_INTERVAL", 0.01)


def test_registers_repeats_and_leaves(spine: AnySpine, registry: Registry) -> None:
    with spine.serving("email-svc", URL, check=False, version="v1"):
        assert spine.lookup("email-svc", version="v1") == URL
        until(lambda: registry.requests.count(BEAT) >= 3)
        writes = [request for request in registry.requests if request.startswith("PUT /v1/kv/")]
        assert len(writes) == 1, "the key is written once"
    assert registry.services == {}
    assert registry.keys == {}


def test_leaves_when_the_block_fails(spine: AnySpine, registry: Registry) -> None:
    with pytest.raises(KeyError), spine.serving("email-svc", URL):
        raise KeyError
    assert registry.services == {}


def test_comes_back_to_a_registry_that_lost_its_data(spine: AnySpine, registry: Registry) -> None:
    """A registry that lost its data gets the instance and its key back."""
    with spine.serving("email-svc", URL):
        registry.services.clear()
        registry.keys.clear()
        until(lambda: registry.services and registry.keys.get(KEY))
        assert registry.keys[KEY][0] == URL.encode()


def test_leaves_the_key_to_another_instance(spine: AnySpine, registry: Registry) -> None:
    """A repeated registration doesn't overwrite the key of another instance."""
    with spine.serving("email-svc", URL):
        spine.register("email-svc", "http://localhost:5003")
        before = registry.requests.count(BEAT)
        until(lambda: registry.requests.count(BEAT) >= before + 3)
        assert registry.keys[KEY][0] == b"http://localhost:5003"


def test_outlives_a_registry_that_is_away(spine: AnySpine, registry: Registry) -> None:
    """The registration is repeated until the registry is available again."""
    with spine.serving("email-svc", URL):
        registry.down = True
        registry.services.clear()
        before = len(registry.requests)
        until(lambda: len(registry.requests) >= before + 3)
        registry.down = False
        until(lambda: registry.services)
        registry.down = True
    # The registry is unavailable at the end, too. Leaving the block raises no exception.


def test_outlives_what_nobody_foresaw(spine: AnySpine, registry: Registry, monkeypatch: pytest.MonkeyPatch) -> None:
    """The registration is repeated after an unexpected exception."""
    with spine.serving("email-svc", URL):
        repeats: list[object] = []

        def failing(registration: object) -> None:
            repeats.append(registration)
            raise ZeroDivisionError

        with monkeypatch.context() as patched:
            patched.setattr("hms_spine.operations.repeat", failing)
            until(lambda: len(repeats) >= 2)
        registry.services.clear()
        until(lambda: registry.services)


def test_a_registration_that_is_refused_is_told_at_once(spine: AnySpine, registry: Registry) -> None:
    with pytest.raises(SpineError, match="value is too long"), spine.serving("a", "http://h/" + "x" * 600):
        pytest.fail("the block runs although the registration was refused")


def test_does_not_wait_for_a_registry_that_is_away_at_its_start(spine: AnySpine, registry: Registry) -> None:
    registry.down = True
    with spine.serving("email-svc", URL):
        assert registry.services == {}
        registry.down = False
        until(lambda: registry.services and registry.keys.get(KEY))
    assert registry.services == {}


def test_a_repeat_under_way_does_not_bring_back_what_left(
    spine: AnySpine, registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A registration under way at the end of the block doesn't register the instance again."""
    has_repeat, has_deregistration = threading.Event(), threading.Event()
    original_answer = registry.answer

    def slow(method: str, target: str, body: bytes) -> tuple[int, bytes]:
        if f"{method} {target}" == BEAT and registry.requests.count(BEAT) == 1:
            has_repeat.set()
            # Ends by the timeout, because the deregistration has to wait for this repeat.
            has_deregistration.wait(0.2)
        response = original_answer(method, target, body)
        if target == "/v1/catalog/deregister":
            has_deregistration.set()
        return response

    monkeypatch.setattr(registry, "answer", slow)
    with spine.serving("email-svc", URL):
        assert has_repeat.wait(30.0)
    until(lambda: registry.requests.count(BEAT) >= 2)
    assert registry.services == {}


def test_repeats_itself_soon_three_times_and_then_now_and_then() -> None:
    """The first three repeats follow sooner than the later ones."""
    rhythm, pauses = Rhythm(), []
    for _ in range(4):
        pauses.append(rhythm.pause)
        rhythm.repeated()
    assert pauses == [3.0, 3.0, 3.0, 10.0]
    rhythm.failed()
    assert rhythm.pause == 1.0
    rhythm.repeated()
    assert rhythm.pause == 10.0


def leave(serving: Serving | AioServing) -> None:
    if isinstance(serving, AioServing):
        asyncio.run(serving.__aexit__(None, None, None))
    else:
        serving.__exit__(None, None, None)


def test_a_forked_worker_that_ends_leaves_the_service_to_its_parent(spine: AnySpine, registry: Registry) -> None:
    with spine.serving("email-svc", URL) as serving:
        child_pid = os.fork()
        if child_pid == 0:
            # The child process only leaves the block. It must not run the rest of the test.
            try:
                leave(serving)
            finally:
                os._exit(0)
        assert os.waitpid(child_pid, 0) == (child_pid, 0)
        assert list(registry.services), "the instance is still registered"
    assert registry.services == {}
