"""Checks of the library `etcd3`."""

import hashlib
import io
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import islice

import etcd3
import grpc
from common import CLIENT_URLS, FAILOVER_KEYS, SERVERS, TIMEOUT, enable_auth, equal, run, write_through_failover
from etcd3.events import DeleteEvent, PutEvent
from etcd3.exceptions import ConnectionFailedError, Etcd3Exception, RevisionCompactedError
from report import eventually, raises

client = etcd3.client(*SERVERS[-1], timeout=TIMEOUT)
leader = etcd3.client(*SERVERS[0], timeout=TIMEOUT)
ops = client.transactions


def keys() -> None:
    created = client.put("k", b"\0\xff").header.revision
    equal(client.put("k", "2", prev_kv=True).prev_kv.value, b"\0\xff")
    value, key = leader.get("k")
    equal((value, key.create_revision, key.mod_revision, key.version), (b"2", created, created + 1, 2))
    equal([client.delete("k"), client.delete("k"), client.get("k")], [True, False, (None, None)])


def ranges() -> None:
    for key, value in [("r/a", "2"), ("r/b", "3"), ("r/c", "1")]:
        leader.put(key, value)
    equal([value for value, _ in client.get_prefix("r/", sort_order="descend", sort_target="value")], [b"3", b"2", b"1"])
    equal([key.key for _, key in client.get_range("r/a", "r/c")], [b"r/a", b"r/b"])
    equal([value for value, _ in client.get_all(keys_only=True)], [b""] * 3)
    equal(client.delete_prefix("r/").deleted, 3)


def transactions() -> None:
    equal([client.put_if_not_exists("t", "1"), client.put_if_not_exists("t", "2")], [True, False])
    equal([client.replace("t", "2", "3"), client.replace("t", "1", "3")], [False, True])
    inner = ops.txn([ops.value("t") == "3"], [ops.put("t", "inner")], [])
    succeeded, responses = client.transaction([ops.version("t") > 2], [ops.delete("t")], [inner, ops.get("t")])
    equal((succeeded, responses[1][0][0]), (False, b"inner"))


def watches() -> None:
    events, cancel = client.watch_prefix("w/", prev_kv=True)
    single, cancel_single = client.watch("w/b")
    leader.put("w/a", "1")
    leader.delete("w/a")
    equal([(type(event), event.prev_value) for event in islice(events, 2)], [(PutEvent, b""), (DeleteEvent, b"1")])
    cancel()
    leader.put("w/b", "2")
    equal(next(single).value, b"2")
    cancel_single()


def compaction() -> None:
    old, new = (client.put("c", value).header.revision for value in "12")
    client.compact(new, physical=True)
    raises(RevisionCompactedError, "", lambda: next(client.watch("c", start_revision=old)[0]))
    equal(client.watch_once("c", TIMEOUT, start_revision=new).value, b"2")


def leases() -> None:
    lease = client.lease(100, lease_id=77)
    client.put("l", "1", lease)
    equal((lease.id, lease.refresh()[0].TTL, lease.granted_ttl, list(lease.keys)), (77, 100, 100, [b"l"]))
    lease.revoke()
    equal((leader.get("l")[0], lease.remaining_ttl, lease.refresh()[0].TTL), (None, -1, 0))
    client.put("l", "1", client.lease(2))
    eventually("the lease expires", lambda: client.get("l")[0] is None)


def members() -> None:
    equal(sorted(url for member in client.members for url in member.client_urls), CLIENT_URLS)
    assert client.status().leader.client_urls[0] in CLIENT_URLS


def maintenance() -> None:
    client.defragment()
    assert client.hash() != 0
    file = io.BytesIO()
    client.snapshot(file)
    equal(file.getvalue()[-32:], hashlib.sha256(file.getvalue()[:-32]).digest())


def alarms() -> None:
    client.create_alarm()
    try:
        equal([alarm.alarm_type for alarm in leader.list_alarms()], [etcd3.etcdrpc.NOSPACE])
        raises(grpc.RpcError, "database space exceeded", lambda: client.put("a", "1"))
    finally:
        client.disarm_alarm()
    equal(list(leader.list_alarms()), [])


def failover() -> None:
    lease = leader.lease(100)
    broken, _ = leader.watch_prefix("f/")
    write_through_failover(lambda key: client.put_if_not_exists(key, "v", lease), (Etcd3Exception,))
    seen = []
    with suppress(ConnectionFailedError):
        for event in broken:
            seen.append(event)
    resumed, cancel = client.watch_prefix("f/", start_revision=seen[-1].mod_revision + 1)
    seen += islice(resumed, FAILOVER_KEYS - len(seen))
    cancel()
    equal([(event.key, event.mod_revision) for event in seen], [(key.key, key.mod_revision) for _, key in client.get_prefix("f/")])


def locks() -> None:
    first, second = client.lock("mutex"), client.lock("mutex")
    equal([first.acquire(), second.acquire(timeout=0), first.is_acquired()], [True, False, True])
    with ThreadPoolExecutor() as threads:
        # The library misses a release between its attempt and its watch, and tries again only after the timeout.
        waiting = threads.submit(eventually, "the lock is free", lambda: second.acquire(timeout=1))
        equal([first.refresh()[0].TTL, waiting.done(), first.release(), waiting.result()], [60, False, True, True])
    equal([first.is_acquired(), second.release()], [False, True])


def auth() -> None:
    enable_auth()
    raises(grpc.RpcError, "user name is empty", lambda: client.get("app/a"))
    raises(grpc.RpcError, "authentication failed", lambda: etcd3.client(*SERVERS[-1], user="app", password="wrong"))
    app = etcd3.client(*SERVERS[-1], timeout=TIMEOUT, user="app", password="secret")
    # The library sends its token twice: as metadata, and as a call credential, which grpcio refuses to send without TLS.
    app.call_credentials = None
    app.put("app/a", "1")
    raises(grpc.RpcError, "permission denied", lambda: app.get("t"))


def auth_over_tls() -> None:
    enable_auth()
    app = etcd3.client(*SERVERS[0], ca_cert=os.environ["ETCD_CA"], timeout=TIMEOUT, user="app", password="secret")
    revision = app.put("app/a", "1").header.revision
    equal(app.watch_once("app/a", TIMEOUT, start_revision=revision).value, b"1")
    raises(grpc.RpcError, "permission denied", lambda: app.get("t"))


if "ETCD_CA" in os.environ:
    run("etcd3", [auth_over_tls], failover, [])
else:
    run("etcd3", [keys, ranges, transactions, watches, compaction, leases, members, maintenance, alarms], failover, [locks, auth])
