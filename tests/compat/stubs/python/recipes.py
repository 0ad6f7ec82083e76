"""Recipes for Spine's gRPC API that survive the failure of a server.

docs/programming.md says how to generate the stubs. ../go/recipes.go has the same recipes in Go.
"""

import ipaddress
import json
import logging
import threading
import time
from contextlib import contextmanager, suppress

import grpc
from spine.v1 import catalog_pb2, health_pb2, kv_pb2, lease_pb2, lock_pb2, session_pb2, watch_pb2
from spine.v1.catalog_pb2_grpc import CatalogStub
from spine.v1.health_pb2_grpc import HealthStub
from spine.v1.kv_pb2_grpc import KVStub
from spine.v1.lease_pb2_grpc import LeaseStub
from spine.v1.lock_pb2_grpc import LockStub
from spine.v1.session_pb2_grpc import SessionsStub
from spine.v1.watch_pb2_grpc import WatchStub

log = logging.getLogger(__name__)


def connect(target, ca_pem=None, token=None):
    """Opens a channel to the servers.

    The target is "ipv4:10.0.0.1:8502,10.0.0.2:8502,10.0.0.3:8502", or "dns:///NAME:8502" for all addresses of a name.

    Without a ready server, this channel fails each call itself, even a stale read. That hides errors such as
    tls_required. Turn health checking off to see them.
    """
    # Calls go in turn to the servers that are ready. One that is cut off from its cluster gets none.
    config = {"loadBalancingConfig": [{"round_robin": {}}], "healthCheckConfig": {"serviceName": ""}}
    options = [
        ("grpc.service_config", json.dumps(config)),
        ("grpc.max_reconnect_backoff_ms", 2000),
        # Without pings, a watch would wait for ever at a server that hangs.
        ("grpc.keepalive_time_ms", 10_000),
        ("grpc.keepalive_timeout_ms", 5000),
        ("grpc.http2.ping_timeout_ms", 5000),
        ("grpc.http2.max_pings_without_data", 0),
    ]
    if not ca_pem and not token:
        return grpc.insecure_channel(target, options)
    # A list of addresses is no name for TLS. Each server's certificate has server.DATACENTER.spine.
    options.append(("grpc.default_authority", "server.dc1.spine"))
    credentials = grpc.ssl_channel_credentials(ca_pem)
    if token:  # Sent as "authorization: Bearer TOKEN".
        credentials = grpc.composite_channel_credentials(credentials, grpc.access_token_call_credentials(token))
    return grpc.secure_channel(target, credentials, options)


def connect_agent(address="127.0.0.1:8502", token=None):
    """Opens a channel to the host's agent. Where there is an agent, connect to it alone.

    The address is a loopback IP address with a port, because the token isn't encrypted. The agent also works without
    a server, so this channel has no health checking.
    """
    if not ipaddress.ip_address(address.rpartition(":")[0].strip("[]")).is_loopback:
        raise ValueError(f"{address} is no loopback address")
    channel = grpc.insecure_channel(address, [("grpc.max_reconnect_backoff_ms", 2000), ("grpc.enable_http_proxy", 0)])
    return grpc.intercept_channel(channel, Bearer(token)) if token else channel


class Bearer(grpc.UnaryUnaryClientInterceptor, grpc.UnaryStreamClientInterceptor,
             grpc.StreamUnaryClientInterceptor, grpc.StreamStreamClientInterceptor):
    """Adds a token to each call. gRPC's own call credentials need TLS."""

    def __init__(self, token):
        self.entry = ("authorization", f"Bearer {token}")

    def add(self, proceed, details, request):
        return proceed(details._replace(metadata=[*(details.metadata or ()), self.entry]), request)

    intercept_unary_unary = intercept_unary_stream = intercept_stream_unary = intercept_stream_stream = add


class Failed(Exception):
    """A failed call. If may_be_applied is set, the outcome of a write is unknown."""

    def __init__(self, error):
        super().__init__(f"{error.code().name}: {error.details()}")
        metadata = dict(error.trailing_metadata() or ())
        self.code = metadata.get("spine-code")  # None: no server has answered.
        self.may_be_applied = metadata.get("spine-outcome") != "not-applied"
        self.is_transient = self.code in (None, "outcome_unknown") or metadata.get("spine-retry") == "true"


def repeat(method, request, metadata=(), seconds=30):
    """Sends a call that may be repeated, until it is answered or the time is over. These may be:

    - reads, Renew, Acquire, Release and OpenSession;
    - Register, UpdateCheck and Deregister, for your own instance on a named node or at an agent;
    - Revoke, whose repeat may get unknown_lease;
    - Grant: without an id, a spare lease may remain until it expires;
    - Put, Delete and Txn, with a number from a Session;
    - any write, after the outcome not-applied.
    """
    end, may_be_applied = time.monotonic() + seconds, False
    while True:
        try:
            return method(request, metadata=metadata, timeout=3)
        except grpc.RpcError as error:
            failure = Failed(error)
        # A later refusal says nothing about an earlier attempt.
        failure.may_be_applied = may_be_applied = may_be_applied or failure.may_be_applied
        if not failure.is_transient or time.monotonic() > end:
            raise failure
        time.sleep(0.2)


class Session:
    """Numbers the writes of one thread, so that each takes effect once. Open a new one after unknown_session.

    Keep large reads out of a numbered Txn. If its results exceed 1 KiB, repeats fail with outcome_unknown.
    """

    def __init__(self, channel):
        self.id = repeat(SessionsStub(channel).OpenSession, session_pb2.OpenSessionRequest()).session
        self.number = 0

    def write(self, method, request):
        self.number += 1
        return repeat(method, request, [("spine-request", f"{self.id}:{self.number}:{self.number - 1}")])


def increment(channel, session, key):
    kv = KVStub(channel)
    while True:
        read = repeat(kv.Get, kv_pb2.GetRequest(key=key))
        guard = {"mod_revision": read.kv.mod_revision} if read.HasField("kv") else {"absent": {}}
        value = int(read.kv.value or 0) + 1
        # Without the session, a repeated put would fail its guard on its own write, and the loop would count twice.
        put = session.write(kv.Put, kv_pb2.PutRequest(key=key, value=b"%d" % value, guard=guard))
        if put.outcome != kv_pb2.PUT_OUTCOME_GUARD_FAILED:
            return value


def serve(channel, node, service, status, stop):
    """Keeps a catalog_pb2.Service registered and reports status(), until the threading.Event stop is set.

    With connect, name the node, for example after the host. Otherwise a failover moves the instance to another
    server's node, or lists it twice.

    With connect_agent, leave the node empty, and give no address or the host's. Then the agent owns the instance.
    """
    catalog, health = CatalogStub(channel), HealthStub(channel)
    instance = service.id or service.name
    # If the program dies, the instance is critical after 10 s, and removed a minute later.
    check = health_pb2.CheckDefinition(id=f"service:{instance}", ttl_ms=10_000, deregister_after_ms=60_000)
    registration = catalog_pb2.RegisterRequest(node=node, service=service, checks=[check])
    is_registered = False
    while not stop.is_set():
        try:
            if not is_registered:
                repeat(catalog.Register, registration)
                is_registered = True
            repeat(health.UpdateCheck, health_pb2.UpdateCheckRequest(node=node, check=check.id, status=status()))
            stop.wait(3)
        except Failed as failure:
            if failure.code == "unknown_node":  # Not sent at first: it would replace an existing node's metadata.
                registration.node_definition.address = service.address
            elif failure.code == "unknown_check":  # Removed during an outage, or by a restore.
                is_registered = False
            elif failure.is_transient:  # A wrong address or CA looks like an outage.
                log.warning("can't report %s: %s", instance, failure)
            else:
                raise
    repeat(catalog.Deregister, catalog_pb2.DeregisterRequest(node=node, instance=instance))


def follow(channel, prefix):
    """Yields a dict of the keys with a prefix, and yields it again after changes, never within a transaction.

    A watch from a read's applied_index misses nothing. It continues at any server from its last index.
    """
    kv, watch, keys = KVStub(channel), WatchStub(channel), kv_pb2.KeyRange(prefix=prefix)
    copy = None
    while True:
        try:
            if copy is None:
                # all_keys: fail if the token may read only some. cluster_id: fail if the data are restored.
                request = watch_pb2.WatchRequest(topics=[{"keys": keys}], all_keys=True)
                request.cluster_id = next(watch.Watch(request, timeout=3)).cluster_id
                pages = list(kv.Scan(kv_pb2.ScanRequest(range=keys), timeout=60))
                request.from_index = pages[0].header.applied_index
                copy = {row.key: row.value for page in pages for row in page.kvs}
                unseen = 0  # Index of the last change that was applied but not yielded.
                yield copy
            for message in watch.Watch(request):
                for event in message.events:
                    change, unseen = event.key, event.index
                    if change.HasField("after"):
                        copy[change.key] = change.after.value
                    else:
                        copy.pop(change.key, None)
                request.from_index = message.index
                if 0 < unseen <= message.index:  # A large transaction takes several messages.
                    unseen = 0
                    yield copy
        except grpc.RpcError as error:
            failure = Failed(error)
            if failure.code == "compacted":  # The changes since the index are gone: list again.
                copy = None
            elif failure.is_transient:
                log.warning("can't follow %s: %s", prefix, failure)
            else:
                raise failure from error
        time.sleep(1)


@contextmanager
def lock(channel, name):
    """Waits for a lock. Gives its fence and a function is_held: call it before each step, and stop if it is false.

    A holder can lose its lock unawares, for example while it is paused. So the protected resource must refuse a fence
    below the highest that it has seen. For writes to Spine itself, Transactions.Transact checks the lock.

    Each holder needs its own lease: callers that share one hold the lock together. The token needs write permission
    on the keys below NAME/.
    """
    leases, kv, done, place = LeaseStub(channel), KVStub(channel), threading.Event(), None
    # Counted from before the request, and 2 s shorter than the lease: a step has that time to finish.
    safe_until = time.monotonic() + 8
    lease = repeat(leases.Grant, lease_pb2.LeaseGrantRequest(ttl_ms=10_000)).id

    def renew():
        nonlocal safe_until
        while not done.wait(1):
            sent = time.monotonic()
            try:
                repeat(leases.Renew, lease_pb2.LeaseRenewRequest(id=lease), seconds=0)
                if place:  # The lease outlives a deleted key.
                    read = repeat(kv.Get, kv_pb2.GetRequest(key=place.key), seconds=0)
                    if read.kv.create_revision != place.fence:
                        safe_until = 0
                        return
                safe_until = sent + 8
            except Failed as failure:
                if failure.code == "unknown_lease":
                    safe_until = 0
                    return

    threading.Thread(target=renew, daemon=True).start()
    try:
        # keep_place: the lease stays in the queue between two calls, and when a server fails.
        request = lock_pb2.LockAcquireRequest(name=name, lease=lease, wait_ms=2000, keep_place=True)
        while not (answer := repeat(LockStub(channel).Acquire, request)).acquired:
            pass
        place = answer.place
        yield place.fencing_number, lambda: time.monotonic() < safe_until
    finally:
        done.set()
        with suppress(Failed):  # Releases the lock. If this fails, the lease expires.
            repeat(leases.Revoke, lease_pb2.LeaseRevokeRequest(id=lease), seconds=10)
