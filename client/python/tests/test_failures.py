"""Tests of writes that are refused, or whose response is lost."""

from collections.abc import Callable

import pytest

from hms_spine import Conflict, Forbidden, Unavailable

from .conftest import AnySpine
from .registry import Registry

OLD, NEW = "http://localhost:8001", "http://localhost:8003"
REGISTER = "PUT /v1/agent/service/register"


def lose_responses(registry: Registry, request: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes the registry apply these requests, and respond that it doesn't know their outcome."""
    original_answer = registry.answer

    def answer(method: str, target: str, body: bytes) -> tuple[int, bytes]:
        response = original_answer(method, target, body)
        return (500, b"the outcome is unknown") if f"{method} {target}".startswith(request) else response

    monkeypatch.setattr(registry, "answer", answer)


def test_a_key_that_cannot_be_written_does_not_stop_a_registration(
    spine: AnySpine, registry: Registry, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    lose_responses(registry, "PUT /v1/kv/", monkeypatch)
    spine.register("identity", NEW)
    assert spine.lookup("identity") == NEW
    assert "its URL may be missing in its key" in caplog.text


def test_a_new_instance_is_removed_again(spine: AnySpine, registry: Registry, monkeypatch: pytest.MonkeyPatch) -> None:
    lose_responses(registry, REGISTER, monkeypatch)
    with pytest.raises(Unavailable):
        spine.register("identity", NEW)
    assert (registry.services, registry.keys) == ({}, {})


@pytest.mark.parametrize("url", [OLD, NEW])
def test_what_was_there_before_stays(
    spine: AnySpine, registry: Registry, monkeypatch: pytest.MonkeyPatch, url: str
) -> None:
    spine.register("identity", OLD)
    lose_responses(registry, REGISTER, monkeypatch)
    with pytest.raises(Unavailable):
        spine.register("identity", url)
    assert list(registry.services) == [("n1", "identity@localhost:8001")]
    assert registry.keys["services/identity"][0] == OLD.encode()


def test_a_key_that_another_client_wrote_meanwhile_stays(
    spine: AnySpine, registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: object) -> tuple[int, bytes]:
        registry.answer("PUT", "/v1/kv/services/identity", OLD.encode())
        return 403, b"Permission denied"

    monkeypatch.setattr(registry, "_register", refuse)
    with pytest.raises(Forbidden):
        spine.register("identity", NEW)
    assert registry.keys["services/identity"][0] == OLD.encode()


@pytest.mark.parametrize("options", [{"check_path": "health"}, {"check_interval": 0}, {"weight": -1}])
def test_a_wrong_argument_sends_nothing(spine: AnySpine, registry: Registry, options: dict[str, object]) -> None:
    register: Callable[..., None] = spine.register
    with pytest.raises(ValueError, match=", not "):
        register("identity", NEW, **options)
    assert registry.requests == []


def test_a_write_that_may_conflict_with_itself_is_no_conflict(
    connect: Callable[..., AnySpine], registry: Registry, second: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    second.keys = registry.keys
    lose_responses(registry, "PUT /v1/kv/", monkeypatch)
    with pytest.raises(Unavailable, match="maybe by this write"):
        connect([registry.url, second.url]).put("count", "1", expected=0)
    monkeypatch.undo()
    registry.down = True
    with pytest.raises(Conflict):
        connect([registry.url, second.url]).put("count", "1", expected=0)


@pytest.mark.parametrize(
    "write",
    [
        lambda spine: spine.put_secret("db", "two", expected=1),
        lambda spine: spine.delete_secret("db"),
    ],
    ids=["put", "delete"],
)
def test_a_repeated_write_of_a_secret_does_not_deny_its_first_attempt(
    connect: Callable[..., AnySpine],
    registry: Registry,
    second: Registry,
    monkeypatch: pytest.MonkeyPatch,
    write: Callable[[AnySpine], object],
) -> None:
    second.secrets = registry.secrets = {"db": [b"one"]}
    lose_responses(registry, "", monkeypatch)
    with pytest.raises(Unavailable):
        write(connect([registry.url, second.url]))
    assert registry.secrets != {"db": [b"one"]}


def test_the_refusal_of_a_repeated_write_leaves_its_outcome_unknown(
    connect: Callable[..., AnySpine], registry: Registry, second: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    second.token = "another"
    lose_responses(registry, "", monkeypatch)
    with pytest.raises(Unavailable, match="may have applied the write.*403"):
        connect([registry.url, second.url]).put("color", "blue")
    assert "color" in registry.keys
    with pytest.raises(Forbidden):
        connect([registry.url, second.url]).get("color")


def test_a_refused_registration_has_written_nothing(
    spine: AnySpine, registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: object) -> tuple[int, bytes]:
        registry.token = "another"
        return 403, b"ACL not found"

    monkeypatch.setattr(registry, "_register", refuse)
    with pytest.raises(Forbidden):
        spine.register("identity", NEW)
    assert registry.keys == {}


def test_a_deregistration_that_is_refused_halfway_names_what_it_did(
    spine: AnySpine, registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    spine.register("identity", OLD)
    original_answer = registry.answer

    def answer(method: str, target: str, body: bytes) -> tuple[int, bytes]:
        return (403, b"Permission denied") if method == "DELETE" else original_answer(method, target, body)

    monkeypatch.setattr(registry, "answer", answer)
    with pytest.raises(Forbidden, match="were deregistered: identity@localhost:8001"):
        spine.deregister("identity")


def test_the_right_to_the_service_is_enough(
    spine: AnySpine, registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registry, "_key", lambda *_: (403, b"Permission denied"))
    spine.register("identity", OLD)
    assert spine.lookup("identity") == OLD
    spine.deregister("identity", OLD)
    assert (registry.services, registry.keys) == ({}, {})
