"""Tests of the time for which a holder believes in its lock. No sockets, no clock."""

from __future__ import annotations

import json

import pytest

from hms_spine import LockLost, Unavailable
from hms_spine.message import Answer
from hms_spine.place import Place

OWN = Answer(200, json.dumps([{"Key": "job/s", "Value": None, "CreateIndex": 7, "ModifyIndex": 7}]).encode(), 7)
RENEWED = Answer(200, b"[{}]")


class Holder:
    """Holder of a lock with a TTL of 10 s, from the time 0 on. Its first query is open."""

    def __init__(self) -> None:
        self.now = 0.0
        self.place = Place("job", 10, lambda: self.now)
        acquiring = self.place.acquire(None)
        next(acquiring)
        for answer in (Answer(200, b'{"ID": "s"}'), Answer(200, b"true"), RENEWED):
            acquiring.send(answer)
        with pytest.raises(StopIteration, match="7"):
            acquiring.send(OWN)
        self.holding = self.place.hold()
        next(self.holding)


def test_a_renewal_counts_from_when_it_was_sent() -> None:
    holder = Holder()
    holder.now = 2.0
    renewal = holder.holding.send(OWN)
    holder.now = 6.0
    holder.holding.send(RENEWED)
    assert (renewal.path, holder.place.remaining()) == ("/v1/session/renew/s", 6.0 + renewal.delay)


def test_a_late_response_does_not_bring_the_lock_back() -> None:
    holder = Holder()
    holder.now = 9.0
    holder.holding.send(OWN)
    holder.now = 10.0
    with pytest.raises(StopIteration):
        holder.holding.send(RENEWED)
    with pytest.raises(LockLost, match="no renewal has succeeded for 10 s"):
        holder.place.check()


def test_an_outage_within_the_ttl_is_survived() -> None:
    holder = Holder()
    for _ in range(6):
        holder.now += 1.5
        holder.holding.throw(Unavailable())
    holder.holding.send(OWN)
    holder.holding.send(RENEWED)
    assert holder.place.remaining() >= 10.0


@pytest.mark.parametrize(("name", "ttl"), [("", 15), ("job", 9), ("job", float("nan"))])
def test_wrong_arguments_are_refused(name: str, ttl: float) -> None:
    with pytest.raises(ValueError, match="lock"):
        Place(name, ttl)
