"""Checks of the library `aetcd`."""

import asyncio
import hashlib
import io
from collections.abc import AsyncIterable, Awaitable
from contextlib import suppress

import aetcd
from common import CLIENT_URLS, FAILOVER_KEYS, SERVERS, TIMEOUT, enable_auth, equal, run, write_through_failover
from report import eventually, raises

loop = asyncio.new_event_loop()
asyncio.set_event_loop(loop)
client = aetcd.Client(*SERVERS[-1])
leader = aetcd.Client(*SERVERS[0])
ops = client.transactions


def wait[T](call: Awaitable[T]) -> T:
    """Runs the event loop until a call has ended."""
    return loop.run_until_complete(asyncio.wait_for(call, TIMEOUT))


def take[T](stream: AsyncIterable[T], count: int) -> list[T]:
    """Receives items until there are `count`, or until the stream or its connection ends."""
    items: list[T] = []
    iterator = aiter(stream)
    with suppress(StopAsyncIteration, aetcd.ConnectionFailedError):
        while len(items) < count:
            items.append(wait(anext(iterator)))
    return items


def keys() -> None:
    created = wait(client.put(b"k", b"\0\xff")).header.revision
    equal(wait(client.put(b"k", b"2", prev_kv=True)).prev_kv.value, b"\0\xff")
    key = wait(leader.get(b"k"))
    equal((key.value, key.create_revision, key.mod_revision, key.version), (b"2", created, created + 1, 2))
    equal(wait(client.delete(b"k", prev_kv=True)).prev_kv.value, b"2")
    equal(wait(client.get(b"k", serializable=True)), None)


def ranges() -> None:
    wait(asyncio.gather(leader.put(b"r/a", b"2"), leader.put(b"r/b", b"3"), leader.put(b"r/c", b"1")))
    equal([key.value for key in wait(client.get_prefix(b"r/", "descend", "value"))], [b"3", b"2", b"1"])
    equal([key.key for key in wait(client.get_range(b"r/a", b"r/c"))], [b"r/a", b"r/b"])
    equal([key.value for key in wait(client.delete_range(b"r/b", b"r/z", prev_kv=True))], [b"3", b"1"])
    equal([(key.key, key.value) for key in wait(client.get_all(keys_only=True))], [(b"r/a", b"")])


def create(key: bytes, lease: int | None = None) -> bool:
    succeeded, _ = wait(client.transaction([ops.create(key) == 0], [ops.put(key, b"1", lease)], []))
    return bool(succeeded)


def transactions() -> None:
    equal([create(b"t"), create(b"t"), wait(client.replace(b"t", b"1", b"2"))], [True, False, True])
    inner = ops.txn([ops.value(b"t") == b"2"], [ops.put(b"t", b"inner")], [])
    succeeded, responses = wait(client.transaction([ops.version(b"t") > 2], [], [inner, ops.get(b"t")]))
    equal((succeeded, responses[1][0][0]), (False, b"inner"))


def watches() -> None:
    both = wait(client.watch_prefix(b"w/"))
    deletes = wait(client.watch(b"w/a", kind=aetcd.EventKind.DELETE, prev_kv=True))
    wait(leader.put(b"w/a", b"1"))
    wait(leader.delete(b"w/a"))
    equal([event.kind for event in take(both, 2)], ["PUT", "DELETE"])
    equal(take(deletes, 1)[0].prev_kv.value, b"1")
    wait(asyncio.gather(both.cancel(), deletes.cancel()))


def compaction() -> None:
    old, new = (wait(client.put(b"c", value)).header.revision for value in [b"1", b"2"])
    wait(client.compact(new))
    raises(aetcd.RevisionCompactedError, "", lambda: take(wait(client.watch(b"c", start_revision=old)), 1))
    equal(wait(client.watch_once(b"c", start_revision=new)).kv.value, b"2")


def leases() -> None:
    lease = wait(client.lease(100, 77))
    raises(aetcd.exceptions.DuplicateLeaseError, "", lambda: wait(leader.lease(100, 77)))
    create(b"l", lease.id)
    equal((wait(lease.refresh()).TTL, wait(lease.granted_ttl()), list(wait(lease.keys()))), (100, 100, [b"l"]))
    wait(lease.revoke())
    equal((wait(leader.get(b"l")), wait(lease.remaining_ttl())), (None, -1))
    assert create(b"l", wait(client.lease(2)).id)
    eventually("the lease expires", lambda: wait(client.get(b"l")) is None)


def members() -> None:
    equal(sorted(url for member in take(client.members(), 9) for url in member.client_urls), CLIENT_URLS)
    assert wait(client.status()).leader.client_urls[0] in CLIENT_URLS


def maintenance() -> None:
    wait(client.defragment())
    equal([len(wait(client.create_alarm())), len(wait(client.disarm_alarm())), take(client.list_alarms(), 1)], [1, 1, []])
    file = io.BytesIO()
    wait(client.snapshot(file))
    equal(file.getvalue()[-32:], hashlib.sha256(file.getvalue()[:-32]).digest())


def failover() -> None:
    lease = wait(leader.lease(100))
    broken = wait(leader.watch_prefix(b"f/"))
    write_through_failover(lambda key: create(key.encode(), lease.id), (aetcd.ClientError,))
    seen = take(broken, FAILOVER_KEYS)
    resumed = wait(client.watch_prefix(b"f/", start_revision=seen[-1].kv.mod_revision + 1))
    seen += take(resumed, FAILOVER_KEYS - len(seen))
    equal([repr(event.kv) for event in seen], [repr(key) for key in wait(client.get_prefix(b"f/"))])


def locks() -> None:
    first, second = client.lock(b"mutex"), client.lock(b"mutex")
    equal([wait(first.acquire()), wait(second.acquire(timeout=0))], [True, False])
    waiting = loop.create_task(second.acquire(TIMEOUT))
    equal([wait(first.refresh()).TTL, wait(first.is_acquired()), waiting.done()], [60, True, False])
    equal([wait(first.release()), wait(waiting), wait(second.is_acquired())], [True, True, True])


def auth() -> None:
    enable_auth()
    app, wrong = (aetcd.Client(*SERVERS[-1], "app", password) for password in ["secret", "wrong"])
    raises(aetcd.ClientError, "user name is empty", lambda: wait(client.get(b"app/a")))
    raises(aetcd.ClientError, "authentication failed", lambda: wait(wrong.get(b"app/a")))
    revision = wait(app.put(b"app/a", b"1")).header.revision
    equal(wait(app.watch_once(b"app/a", start_revision=revision)).kv.value, b"1")
    raises(aetcd.ClientError, "permission denied", lambda: wait(app.get(b"t")))


run("aetcd", [keys, ranges, transactions, watches, compaction, leases, members, maintenance], failover, [locks, auth])
