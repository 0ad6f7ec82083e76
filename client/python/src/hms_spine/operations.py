"""Operations of the client, and the requests of each.

An instance is registered in two places. In the catalog it has a check and a weight. The key `services/NAME` contains
its plain URL, for programs that only read this key. Nothing removes the key of a killed instance, so its flags mark it
as a copy. `lookup` asks the catalog. It falls back to a key without the mark, which another program has written, and to
a marked one only if the token may not see the catalog.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any
from urllib.parse import quote

from . import keys, split
from ._log import LOGGER as _LOGGER
from .balancer import choose, not_found, of_version, passing, sharing
from .exceptions import Forbidden, SpineError, Unavailable
from .instance import Instance, Registration
from .message import Answer, Operation, Request, Visibility, _changing

# Attempts at a compare-and-set of the key `services/NAME`, which other clients may change at the same time.
_CAS_ATTEMPTS_MAX = 5

# Flags of a key `services/NAME` that accompanies a registration: "spine" in ASCII.
_COPY_FLAGS = 0x7370696E65

# Seconds for which a registration waits for each server to write its key.
_KEY_TIMEOUT = 2.0
_KEY_REQUEST = {"timeout": _KEY_TIMEOUT, "is_idempotent": True}


def register(registration: Registration) -> Operation[None]:
    """Registers an instance in the catalog, and writes its URL to the key. A key that can't be written is no error."""
    body = registration.body()
    yield from _register_instance(registration.name, body)
    yield from _report(body)
    try:
        yield from _changing(keys.put(_key(registration.name), registration.url, flags=_COPY_FLAGS), **_KEY_REQUEST)
    except Forbidden:
        # Lookups ask the catalog first, so the right to the service is enough.
        pass
    except SpineError as error:
        _LOGGER.warning("%r is registered, but its URL may be missing in its key: %s", registration.name, error)


def repeat(registration: Registration) -> Operation[None]:
    """Keeps an instance registered, with what was set from outside. Writes the key only if it doesn't exist.

    Otherwise, several instances of one service would overwrite the key in turn, again and again.
    """
    body = registration.body()
    try:
        listed = yield from _listed(body["ID"])
    except Unavailable:
        # An agent without servers still takes the report. A registration could undo a drain.
        yield from _report(body)
        raise
    # A registration could overwrite a drain that arrives just before it, so it is sent only if something is missing.
    is_whole = False
    if _has_url(listed, registration.url):
        with suppress(SpineError):
            is_whole = yield from _report(body)
        if not is_whole:
            # Another registration may have replaced the TTL check since the instance was read.
            with suppress(SpineError):
                listed = (yield from _listed(body["ID"])) or listed
    if not is_whole:
        if listed is not None and _has_url(listed, registration.url):
            body.update({part: listed[part] for part in ("Weights", "Meta", "Tags") if part in listed})
        (yield _put("/v1/agent/service/register", body)).done()
        yield from _report(body)
    with suppress(SpineError):
        yield from _changing(_create_key(registration), **_KEY_REQUEST)


def _leave(registration: Registration) -> Operation[None]:
    """Deregisters the instance of a process that stops, by the call that an agent stores during an outage."""
    id = registration.body()["ID"]
    if registration.id:
        with suppress(SpineError):
            listed = yield from _changing(_listed(id), timeout=_KEY_TIMEOUT)
            if listed is not None and not _has_url(listed, registration.url):
                # A successor at another URL has taken the ID.
                return
    answer = yield Request("PUT", "/v1/agent/service/deregister/" + quote(id, safe=""), is_idempotent=True)
    if answer.status != 404:
        answer.done()


def _leave_key(registration: Registration) -> Operation[None]:
    """Removes the URL of an instance that has left from the key."""
    remaining = instances_in((yield replace(health(registration.name), timeout=_KEY_TIMEOUT)))
    # An agent's list may still have the instance.
    others = [instance for instance in remaining if instance.url != registration.url]
    yield from _changing(_release_key(registration.name, registration.url, others), timeout=_KEY_TIMEOUT)


def deregister(name: str, url: str | None = None) -> Operation[None]:
    """Deregisters the instance at `url`, or all instances of `name` without `url`."""
    url = url and url.rstrip("/")
    answer = yield health(name)
    instances = instances_in(answer)
    removed = [instance for instance in instances if url is None or instance.url == url]
    done = []
    try:
        for instance in removed:
            # Node and ID together identify an instance. The same ID may exist on several nodes.
            row = {"Node": instance.node, "ServiceID": instance.id}
            (yield _put("/v1/catalog/deregister", row)).done()
            done.append(instance.id)
        yield from _release_key(name, url, [instance for instance in instances if instance not in removed])
    except Forbidden as error:
        if done:
            raise Forbidden(f"{error}; before that, these instances were deregistered: {', '.join(done)}") from error
        raise
    if answer.is_filtered and not instances:
        raise not_found(name, None, answer.visibility)


def lookup(name: str, version: str | None = None, datacenter: str | None = None) -> Operation[str]:
    """Returns the URL of an instance of `name` that passes its checks, chosen at random by weight."""
    return (yield from _changing(_lookup(name, version, datacenter), may_be_stale=True))


def _lookup(name: str, version: str | None, datacenter: str | None) -> Operation[str]:
    answer = yield health(name, datacenter=datacenter)
    instances = instances_in(answer)
    # Keys and splits are this cluster's, and say nothing about another one.
    is_plain = version is None and not datacenter
    if not instances and is_plain:
        return (yield from _lookup_key(name, answer.visibility))
    instances = reachable(instances, answer)
    healthy = passing(name, of_version(name, instances, version, answer.visibility))
    if is_plain and split.could_matter(healthy):
        with suppress(SpineError):
            if split.has_split(answer := (yield split.request(name))):
                shares = split.shares_in(name, answer, (yield split.subsets_request(name)))
                healthy = split.apply(shares, healthy, instances)
    return choose(sharing(healthy)).url


def health(name: str, index: int = 0, wait: float = 0.0, datacenter: str | None = None) -> Request:
    """Creates the request for all instances of `name` with their checks. With `index`, it is a blocking query."""
    if not name:
        raise ValueError("a service needs a name")
    query = {"dc": datacenter} if datacenter else {}
    return Request("GET", f"/v1/health/service/{quote(name, safe='')}", query=query).after(index, wait)


def instances_in(answer: Answer) -> list[Instance]:
    """Decodes the instances in the response to `health`. Raises `SpineError` if it has another content."""
    document = answer.done().json()
    try:
        return [Instance.decode(entry) for entry in document]
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise SpineError(f"the response is not a list of instances, check the registry URL: {error!r}") from error


def reachable(instances: list[Instance], answer: Answer) -> list[Instance]:
    """Leaves out the instances on the loopback interfaces of other hosts, if an agent has answered."""
    kept = [instance for instance in instances if instance.is_reachable_from(answer.host_address)]
    if instances and not kept:
        _LOGGER.warning("%s listens on another host; register it with that host's address", instances[0].url)
    return kept


def _register_instance(name: str, body: dict[str, Any]) -> Operation[None]:
    """Registers an instance in the catalog. Removes it if the outcome is unknown, unless it may have existed before."""
    is_new = False
    # An agent without servers may have no list, and still stores the registration.
    with suppress(Forbidden, Unavailable):
        answer = yield replace(health(name), timeout=_KEY_TIMEOUT)
        is_new = all(instance.id != body["ID"] for instance in instances_in(answer)) and not answer.is_filtered
    try:
        (yield _put("/v1/agent/service/register", body)).done()
    except Unavailable:
        if is_new:
            with suppress(SpineError):
                yield Request("PUT", "/v1/agent/service/deregister/" + quote(body["ID"], safe=""))
        raise


def _listed(id: str) -> Operation[dict[str, Any] | None]:
    """Returns an instance as the agent or the servers have it; `None` if it is missing, or hidden from the token."""
    answer = yield Request("GET", "/v1/agent/service/" + quote(id, safe=""))
    listed = answer.json() if answer.status == 200 else None
    return listed if isinstance(listed, dict) else None


def _has_url(listed: dict[str, Any] | None, url: str) -> bool:
    return listed is not None and (listed.get("Meta") or {}).get("url") == url


def _report(body: dict[str, Any]) -> Operation[bool]:
    """Reports to the TTL check of a registration, if it has one. Returns false if the registry lacks that check.

    A registration leaves the status of an existing check as it is.
    """
    for check in body.get("Checks", ()):
        answer = yield Request("PUT", "/v1/agent/check/pass/" + quote(check["CheckID"], safe=""), is_idempotent=True)
        if answer.status == 404:
            return False
        answer.done()
    return True


def _create_key(registration: Registration) -> Operation[None]:
    key = _key(registration.name)
    if (yield from keys.get(key)) is None:
        yield from keys.put(key, registration.url, expected=0, flags=_COPY_FLAGS)


def _lookup_key(name: str, visibility: Visibility) -> Operation[str]:
    try:
        entry = yield from keys.get(_key(name))
    except Forbidden:
        if visibility is not Visibility.FILTERED:
            raise
        # The right that is missing first is the one to the instances.
        entry = None
    is_leftover = entry is not None and entry.flags == _COPY_FLAGS and visibility is Visibility.ALL
    url = None if entry is None or is_leftover else _decode_url(entry.value)
    if not url:
        raise not_found(name, None, visibility)
    return url


def _release_key(name: str, url: str | None, remaining: Sequence[Instance]) -> Operation[None]:
    """Removes `url` from the key `services/NAME`; without `url`, removes any URL.

    The key then contains the URL of a remaining instance, or is deleted if there is none. Compare-and-set ensures that
    this doesn't undo a registration made at the same time.
    """
    for _ in range(_CAS_ATTEMPTS_MAX):
        try:
            entry = yield from _read_key(name)
        except Forbidden:
            # `register` hasn't written it with this token. A refused write is an error, because lookups would go on
            # finding the URL in the key.
            return
        if entry is None or (url is not None and entry[0] != url):
            return
        cas = {"cas": str(entry[1])}
        if remaining:
            marked = {**cas, "flags": str(_COPY_FLAGS)}
            response = yield Request("PUT", _key_path(name), marked, remaining[0].url.encode())
        else:
            response = yield Request("DELETE", _key_path(name), cas)
        if response.done().json() is True:
            if not remaining:
                return
            # That instance may have left before the key had its URL, and then hasn't removed it.
            url = remaining[0].url
            remaining = instances_in((yield health(name)))
            if any(instance.url == url for instance in remaining):
                return
    raise SpineError(f"other clients changed key {_key(name)!r} during each attempt to update it: deregister again")


def _read_key(name: str) -> Operation[tuple[str | None, int] | None]:
    """Returns the URL in the key `services/NAME`, and the key's ModifyIndex; `None` if the key doesn't exist."""
    entry = yield from keys.get(_key(name))
    return None if entry is None else (_decode_url(entry.value), entry.index)


def _put(path: str, body: dict[str, Any]) -> Request:
    return Request("PUT", path, body=json.dumps(body).encode(), is_idempotent=True)


def _key(name: str) -> str:
    return f"services/{name}"


def _key_path(name: str) -> str:
    return keys.path(_key(name))


def _decode_url(value: bytes) -> str | None:
    """Returns the URL in a value of a key `services/NAME`; `None` if there is none.

    The value is the plain URL, as this package writes it, or the JSON text `{"Value": "<hex of the URL>"}`, as early
    copies of this package wrote it.
    """
    try:
        text = value.decode().strip()
        if text.startswith("{"):
            text = bytes.fromhex(json.loads(text)["Value"]).decode()
    except (ValueError, KeyError, TypeError):
        return None
    return text if "://" in text else None
