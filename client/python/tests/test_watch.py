"""Tests of the blocking queries of a resolver, and of the pauses between them. No sockets, no clock."""

import json
from dataclasses import replace

import pytest

from hms_spine import NotFound, SpineError
from hms_spine.message import Answer
from hms_spine.operations import lookup
from hms_spine.watch import Watch


def test_the_first_question_is_answered_at_once_and_the_next_waits_for_news() -> None:
    watch = Watch("photo")
    assert watch.ask(0.0).target == "/v1/health/service/photo"
    watch.answered(Answer(200, b"[]", 7))
    assert watch.ask(0.0).target == "/v1/health/service/photo?index=7&wait=20s"


def test_a_registry_that_began_again_is_followed_from_where_it_is() -> None:
    """The next query contains the new index, even if it is lower."""
    watch = Watch("photo")
    watch.answered(Answer(200, b"[]", 7))
    watch.answered(Answer(200, b"[]", 2))
    assert watch.ask(0.0).query == {"index": "2"}


def test_a_service_that_changes_without_end_is_not_asked_about_without_end() -> None:
    """Queries are at least 50 ms apart."""
    watch = Watch("photo")
    watch.ask(10.0)
    watch.answered(Answer(200, b"[]", 7))
    assert watch.pause(10.01) == pytest.approx(0.04)
    assert watch.pause(12.0) == 0.0


def test_an_answer_without_an_index_is_asked_for_now_and_then() -> None:
    """Responses without an index are polled every 5 s."""
    watch = Watch("photo")
    watch.ask(10.0)
    watch.answered(Answer(200, b"[]", 0))
    assert watch.pause(10.0) == 5.0
    assert watch.ask(15.0).target == "/v1/health/service/photo"


def test_after_failures_it_waits_longer_each_time_up_to_a_bound() -> None:
    watch = Watch("photo")
    watch.answered(Answer(200, b"[]", 1))
    pauses = []
    for _ in range(20):
        watch.failed()
        pauses.append(watch.pause(0.0))
    assert 0.05 <= pauses[0] <= 0.1
    assert all(1.0 <= pause <= 2.0 for pause in pauses[5:])
    assert watch.ask(0.0).target == "/v1/health/service/photo", "after a failure, the query does not block"
    watch.answered(Answer(200, b"[]", 1))
    assert watch.pause(1.0) == 0.0


@pytest.mark.parametrize("body", [b"{}x", b'{"a": 1}', b"[1]", b'[{"Node": {}}]', b"null"])
def test_what_is_no_list_of_instances_is_refused(body: bytes) -> None:
    with pytest.raises(SpineError):
        Watch("photo").answered(Answer(200, body, 7))


@pytest.mark.parametrize(
    ("node_address", "host_address", "is_kept"),
    [
        ("10.0.0.7", "10.0.0.8", False),
        ("10.0.0.7", "10.0.0.7", True),
        ("10.0.0.7", "", True),
        ("10.0.0.7", "127.0.0.1", True),
        ("127.0.0.1", "10.0.0.8", True),
    ],
)
def test_an_agent_gives_no_loopback_instance_of_another_machine(
    node_address: str, host_address: str, *, is_kept: bool
) -> None:
    node = {"Node": "web7", "Address": node_address}
    rows = [{"Node": node, "Service": {"ID": at, "Address": at, "Port": 80}} for at in ("10.0.0.9", "localhost")]
    answer = Answer(200, json.dumps(rows[1:]).encode(), 7, host_address=host_address)
    assert len(Watch("photo").answered(replace(answer, body=json.dumps(rows).encode()))) == 1 + is_kept

    looking = lookup("photo")
    next(looking)
    with pytest.raises(StopIteration if is_kept else NotFound):
        looking.send(answer)
