"""Checks of the library `etcd3gw`, which uses the JSON gateway."""

import json
from collections.abc import Callable
from itertools import islice

from common import CLIENT_URLS, FAILOVER_KEYS, SERVERS, TIMEOUT, enable_auth, equal, run, write_through_failover
from etcd3gw.client import Etcd3Client
from etcd3gw.exceptions import Etcd3Exception
from etcd3gw.types import Event
from etcd3gw.watch import Watcher
from report import eventually

client = Etcd3Client(*SERVERS[-1], timeout=TIMEOUT)
leader = Etcd3Client(*SERVERS[0], timeout=TIMEOUT)


def refusal(call: Callable[[], object]) -> tuple[int, str]:
    """Returns the code and the message with which a call fails."""
    try:
        result = call()
    except Etcd3Exception as error:
        body = json.loads(error.detail_text)
        return body["code"], body["message"]
    raise AssertionError(f"returned {result!r}")


def discovery() -> None:
    equal(client.api_path, "/v3/")


def keys() -> None:
    client.put("k", b"\0\xff")
    client.put("k", "2")
    equal(leader.get("k", metadata=True), [(b"2", {"key": b"k", "create_revision": "2", "mod_revision": "3", "version": "2"})])
    equal(client.get("k", revision=2), [b"\0\xff"])
    equal([client.delete("k"), client.delete("k"), client.get("k")], [True, False, []])
    equal(refusal(lambda: client.get("k", revision=99)), (11, "etcdserver: mvcc: required revision is a future revision"))


def ranges() -> None:
    for key, value in [("r/a", "2"), ("r/b", "3"), ("r/c", "1")]:
        leader.put(key, value)
    equal([value for value, _ in client.get_prefix("r/", "descend", "value")], [b"3", b"2", b"1"])
    equal(client.get("r/b", range_end="r/z", limit=1), [b"3"])
    equal([len(client.get_all()), client.delete_prefix("r/"), client.get_all()], [3, True, []])


def transactions() -> None:
    equal([client.create("t", "1"), client.create("t", "2")], [True, False])
    equal([client.replace("t", "2", "3"), client.replace("t", "1", "3"), leader.get("t")], [False, True, [b"3"]])


def watches() -> None:
    events, cancel = client.watch_prefix("w/")
    # The library takes each chunk of the response for one message, however large.
    large = b"v" * 100_000
    leader.put("w/a", large)
    leader.delete("w/a")
    put, deleted = islice(events, 2)
    cancel()
    equal((put.get("type"), put["kv"]["value"] == large, deleted["type"]), (None, True, "DELETE"))
    equal(client.watch_once("w/a", TIMEOUT, start_revision=1, filters=["NOPUT"]), deleted)


def leases() -> None:
    lease = client.lease(100)
    client.put("l", "1", lease)
    equal((lease.refresh(), 50 < lease.ttl() <= 100, lease.keys()), (100, True, [b"l"]))
    lease.revoke()
    equal((leader.get("l"), lease.ttl(), lease.refresh()), ([], -1, -1))
    client.put("l", "1", client.lease(2))
    eventually("the lease expires", lambda: not client.get("l"))


def members() -> None:
    equal(sorted(url for member in client.members() for url in member["clientURLs"]), CLIENT_URLS)
    assert client.status()["leader"] in [member["ID"] for member in client.members()]


def failover() -> None:
    lease = leader.lease(100)
    received: list[Event] = []
    broken = Watcher(leader, "f/", received.append, range_end="f0")
    write_through_failover(lambda key: client.create(key, "v", lease), (Etcd3Exception,))
    broken.stop()
    seen = [event["kv"] for event in received]
    resumed, cancel = client.watch_prefix("f/", start_revision=int(seen[-1]["mod_revision"]) + 1)
    seen += [event["kv"] for event in islice(resumed, FAILOVER_KEYS - len(seen))]
    cancel()
    equal(seen, [key | {"value": value} for value, key in client.get_prefix("f/")])


def locks() -> None:
    first, second = client.lock("mutex", 60), client.lock("mutex", 60)
    equal([first.acquire(), second.acquire(), second.release(), first.refresh()], [True, False, False, 60])
    equal([first.release(), second.acquire(), first.is_acquired(), second.is_acquired()], [True, True, False, True])


def auth() -> None:
    enable_auth()
    equal(refusal(lambda: client.get("app/a")), (3, "etcdserver: user name is empty"))
    login = client.post(client.get_url("/auth/authenticate"), json={"name": "app", "password": "secret"})
    client.session.headers["Authorization"] = login["token"]
    client.put("app/a", "1")
    equal(client.watch_once("app/a", TIMEOUT, start_revision=1)["kv"]["value"], b"1")
    equal(refusal(lambda: client.get("t")), (7, "etcdserver: permission denied"))
    client.session.headers["Authorization"] = "unknown.1"
    equal(refusal(lambda: client.get("app/a")), (16, "etcdserver: invalid auth token"))


run("etcd3gw", [discovery, keys, ranges, transactions, watches, leases, members], failover, [locks, auth])
