"""Operations of the client, and the requests of each.

An instance is registered in two places. In the catalog it has a check and a weight. The key `services/NAME` contains
its plain URL, for programs that only read this key. `lookup` asks the catalog. It falls back to the key for services
that other programs registered only there.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Any
from urllib.parse import quote

from . import keys, split
from .balancer import choose, not_found, of_version, passing, sharing
from .exceptions import Conflict, Forbidden, SpineError, Unavailable
from .instance import Instance, Registration
from .message import Answer, Operation, Request, Visibility

# isort: split
# Names that this module had in release 0.4.0.
from .exceptions import NotFound as NotFound

# Attempts at a compare-and-set of the key `services/NAME`, which other clients may change at the same time.
_CAS_ATTEMPTS_MAX = 5


def register(registration: Registration) -> Operation[None]:
    """Writes the URL of an instance to the key, and registers it in the catalog. Undoes both after a failure.

    The key comes first, because its old value can be put back. An earlier registration can't be read completely.
    """
    body, key = registration.body(), _key(registration.name)
    before, is_written = None, False
    try:
        # Lookups ask the catalog first, so the right to the service is enough.
        with suppress(Forbidden):
            before = yield from keys.get(key)
            yield from keys.put(key, registration.url)
            is_written = True
        yield from _register_instance(registration.name, body)
    except SpineError as error:
        try:
            # After a conflict, the key has the value of another client.
            with suppress(Conflict):
                yield from _restore_key(key, registration.url.encode(), before)
        except SpineError as failure:
            if is_written:
                raise Unavailable(f"{error}; key {key!r} was written, and may not be restored: {failure}") from error
        raise


def repeat(registration: Registration) -> Operation[None]:
    """Repeats a registration. Writes the key only if it doesn't exist.

    Otherwise, several instances of one service would overwrite the key in turn, again and again.
    """
    (yield _put("/v1/agent/service/register", registration.body())).done()
    with suppress(Forbidden):
        if (yield from _read_key(registration.name)) is None:
            (yield Request("PUT", _key_path(registration.name), {"cas": "0"}, registration.url.encode())).done()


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
    answer = yield health(name, datacenter=datacenter)
    instances = instances_in(answer)
    # Keys and splits are this cluster's, and say nothing about another one.
    is_plain = version is None and not datacenter
    if not instances and is_plain:
        return (yield from _lookup_key(name, answer.visibility))
    healthy = passing(name, of_version(name, instances, version, answer.visibility))
    if is_plain and split.could_matter(healthy):
        with suppress(SpineError):
            healthy = split.apply(split.shares_in(name, (yield split.request(name))), healthy, instances)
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


def _register_instance(name: str, body: dict[str, Any]) -> Operation[None]:
    """Registers an instance in the catalog. Removes it if the outcome is unknown, unless it may have existed before."""
    is_new = False
    with suppress(Forbidden):
        answer = yield health(name)
        is_new = all(instance.id != body["ID"] for instance in instances_in(answer)) and not answer.is_filtered
    try:
        (yield _put("/v1/agent/service/register", body)).done()
    except Unavailable:
        if is_new:
            with suppress(SpineError):
                yield Request("PUT", "/v1/agent/service/deregister/" + quote(body["ID"], safe=""))
        raise


def _restore_key(key: str, written: bytes, before: keys.Entry | None) -> Operation[None]:
    """Undoes the write of a key, unless another client has written it since."""
    now = yield from keys.get(key)
    if now is None or now == before or now.value != written:
        return
    if before is None:
        yield from keys.delete(key, now.index)
    else:
        yield from keys.put(key, before.value, now.index, before.flags)


def _lookup_key(name: str, visibility: Visibility) -> Operation[str]:
    try:
        entry = yield from _read_key(name)
    except Forbidden:
        if visibility is not Visibility.FILTERED:
            raise
        # The right that is missing first is the one to the instances.
        entry = None
    url = entry and entry[0]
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
            response = yield Request("PUT", _key_path(name), cas, remaining[0].url.encode())
        else:
            response = yield Request("DELETE", _key_path(name), cas)
        if response.done().json() is True:
            return
    raise SpineError(f"other clients changed key {_key(name)!r} during each attempt to update it: deregister again")


def _read_key(name: str) -> Operation[tuple[str | None, int] | None]:
    """Returns the URL in the key `services/NAME`, and the key's ModifyIndex; `None` if the key doesn't exist."""
    entry = yield from keys.get(_key(name))
    return None if entry is None else (_decode_url(entry.value), entry.index)


def _put(path: str, body: dict[str, Any]) -> Request:
    return Request("PUT", path, body=json.dumps(body).encode())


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
