"""Tests of the time for which a holder believes in its lock. No sockets, no clock."""

import json

import pytest

from hms_spine import LockLost, SpineError, Unavailable
from hms_spine.message import Answer, Operation
from hms_spine.place import Place


def row(**changes: object) -> dict[str, object]:
    return {"Key": "job/5e", "Value": None, "CreateIndex": 7, "ModifyIndex": 7, "Session": "5e", **changes}


def found(*rows: dict[str, object]) -> Answer:
    return Answer(200, json.dumps(rows).encode(), 9)


RENEWED = Answer(200, b"[{}]")


def entered(place: Place) -> Operation[int]:
    """Returns the acquisition of a place that is about to learn its position."""
    acquiring = place.acquire(None)
    # The registry doubles the TTL of sessions with another name.
    assert json.loads(next(acquiring).body or b"")["Name"] == "hms_spine"
    for answer in (Answer(200, b'{"ID": "5e"}'), Answer(200, b"true"), RENEWED):
        acquiring.send(answer)
    return acquiring


class Holder:
    """Holder of a lock from the time 0 on. Its first renewal and its first query are open."""

    def __init__(self, ttl: float = 10) -> None:
        self.now = 0.0
        self.place = Place("job", ttl, lambda: self.now)
        with pytest.raises(StopIteration, match="7"):
            entered(self.place).send(found(row()))
        self.renewing, self.watching = self.place._duties()
        self.renewal, self.query = next(self.renewing), next(self.watching)


@pytest.mark.parametrize(("ttl", "remaining"), [(10, 9), (15, 13.5), (600, 595)])
def test_a_holder_gives_up_before_its_session_can_end(ttl: float, remaining: float) -> None:
    holder = Holder(ttl)
    assert holder.place.remaining() == remaining


def test_a_renewal_counts_from_when_it_was_sent() -> None:
    holder = Holder()
    assert (holder.renewal.path, holder.renewal.delay) == ("/v1/session/renew/5e", 2.0)
    holder.now = 6.0
    holder.renewing.send(RENEWED)
    assert holder.place.remaining() == 5.0


def test_a_late_response_does_not_bring_the_lock_back() -> None:
    holder = Holder()
    holder.now = 9.0
    with pytest.raises(StopIteration):
        holder.renewing.send(RENEWED)
    with pytest.raises(LockLost, match="no renewal has succeeded for 9 s"):
        holder.place.check()


def test_an_outage_is_survived_until_the_margin_whatever_the_watch_does() -> None:
    holder = Holder()
    for holder.now in (2.0, 4.0, 6.0, 8.5):
        assert holder.renewing.throw(Unavailable()).delay == holder.watching.throw(Unavailable()).delay == 0.25
    holder.now = 8.75
    holder.renewing.send(RENEWED)
    assert holder.place.remaining() == 9.0


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (Answer(404, b"", 9), "deleted"),
        (found(row(CreateIndex=9)), "deleted"),
        (found(row(Session="other")), "taken"),
        (found(row(Session=None)), "taken"),
    ],
)
def test_a_key_that_is_no_longer_the_place_ends_the_lock(answer: Answer, reason: str) -> None:
    holder = Holder()
    assert (holder.query.target, holder.query.delay) == ("/v1/kv/job/5e?index=9&wait=2s", 0)
    holder.watching.send(found(row(ModifyIndex=8)))
    with pytest.raises(StopIteration):
        holder.watching.send(answer)
    with pytest.raises(LockLost, match=f"its key was {reason}"):
        holder.place.check()


def test_one_task_can_hold_a_lock() -> None:
    holder = Holder()
    holding = holder.place.hold()
    next(holding)
    assert holding.send(found(row())).path == "/v1/session/renew/5e"
    holding.send(RENEWED)
    with pytest.raises(StopIteration):
        holding.send(Answer(404, b"", 9))
    assert not holder.place.remaining()


@pytest.mark.parametrize("key", ["job/last-run", "job/2026-01-31"])
def test_a_data_key_before_the_place_is_named(key: str) -> None:
    with pytest.raises(SpineError, match=f"key '{key}' is no place"):
        entered(Place("job", 10)).send(found(row(), row(Key=key, CreateIndex=6, Session=None)))
    with pytest.raises(StopIteration):
        entered(Place("job", 10)).send(found(row(), row(Key=key, CreateIndex=8, Session=None)))


@pytest.mark.parametrize(
    ("key", "session"),
    [
        ("job/.lock", "other"),
        ("job/694d7a1c", None),
        ("job/-4d", None),
        ("job/0f1e2d3c-4b5a-6978-8796-a5b4c3d2e1f0", None),
    ],
)
def test_a_key_with_a_holder_is_waited_for(key: str, session: str | None) -> None:
    request = entered(Place("job", 10)).send(found(row(), row(Key=key, CreateIndex=6, Session=session)))
    assert request.path == f"/v1/kv/{key}"


@pytest.mark.parametrize(("name", "ttl"), [("", 15), ("job", 9), ("job", float("nan"))])
def test_wrong_arguments_are_refused(name: str, ttl: float) -> None:
    with pytest.raises(ValueError, match="lock"):
        Place(name, ttl)
