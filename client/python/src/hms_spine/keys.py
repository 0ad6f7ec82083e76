"""Operations on keys, and watches of them."""

import base64
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import quote

from ._log import TroubleLog as _TroubleLog
from ._queries import Queries
from .exceptions import Conflict, Hidden, SpineError, Unavailable
from .message import Answer, Operation, Request


@dataclass(frozen=True)
class Entry:
    """A key with its value."""

    key: str
    value: bytes
    #: Index of the last change, for the argument `expected` of `put` and `delete`.
    index: int
    #: Index at which the key was created.
    create_index: int
    #: Number that Consul's clients may store beside the value.
    flags: int = 0

    @classmethod
    def decode(cls, row: Mapping[str, Any]) -> Entry:
        """Decodes an element of the response of `/v1/kv/KEY`."""
        value = base64.b64decode(row["Value"] or "")
        return cls(row["Key"], value, row["ModifyIndex"], row.get("CreateIndex", 0), row.get("Flags", 0))

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()


def get(key: str) -> Operation[Entry | None]:
    """Returns a key with its value; `None` if it doesn't exist."""
    return entry_in((yield Request("GET", path(key))))


def below(prefix: str) -> Operation[dict[str, Entry]]:
    """Returns the keys that begin with `prefix`, in their order."""
    return entries_in((yield list_request(prefix)), prefix)


def put(key: str, value: bytes | str, expected: int | None = None, flags: int = 0) -> Operation[None]:
    """Stores a value. Raises `Conflict` if the key's index isn't `expected` (0: the key doesn't exist)."""
    if not isinstance(value, (bytes, str)):
        raise TypeError(f"a value is bytes or str, not {type(value).__name__}")
    query = {**_guard(expected), "flags": str(flags)} if flags else _guard(expected)
    body = value.encode() if isinstance(value, str) else value
    _check_guard((yield Request("PUT", path(key), query, body)), key, expected)


def delete(key: str, expected: int | None = None) -> Operation[None]:
    """Deletes a key. Raises `Conflict` if it has another index than `expected`."""
    _check_guard((yield Request("DELETE", path(key), _guard(expected))), key, expected)


class KeyWatch[T]:
    """Progress in following a key, the keys with a prefix, or a secret."""

    def __init__(self, request: Request, decode: Callable[[Answer], T]) -> None:
        """Starts before the first state. `request` reads the keys, and `decode` its response."""
        self._queries = Queries(request)
        self._decode = decode
        self._log = _TroubleLog(f"watch {request.path}")
        # Empty before the first state. A list, because `None` is a state, too.
        self._last: list[T] = []

    def change(self) -> Operation[T]:
        """Returns the present state at the first call. Later calls wait until it differs from the last one.

        Only the first call raises `Unavailable`, so that a wrong URL is noticed and an outage is survived.
        """
        while True:
            now = time.monotonic()
            delay = self._queries.pause(now) if self._last else 0.0
            try:
                answer = yield replace(self._queries.ask(now + delay), delay=delay)
            except Unavailable as error:
                if not self._last:
                    raise
                self._queries.failed()
                self._log.failed(error)
                continue
            self._log.succeeded()
            state = self._decode(answer)
            self._queries.advance(answer)
            if [state] != self._last:
                # Decoded again, because the caller may change the dictionary that it gets.
                self._last = [self._decode(answer)]
                return state


def watch(key: str) -> KeyWatch[Entry | None]:
    """Creates the watch of one key."""
    return KeyWatch(Request("GET", path(key)), entry_in)


def watch_prefix(prefix: str) -> KeyWatch[dict[str, Entry]]:
    """Creates the watch of the keys that begin with `prefix`."""
    return KeyWatch(list_request(prefix), lambda answer: entries_in(answer, prefix))


def path(key: str) -> str:
    """Returns the path of a key in the HTTP API."""
    if not key:
        raise ValueError("a key needs a name")
    return "/v1/kv/" + quote(key)


def list_request(prefix: str) -> Request:
    """Creates the request for the keys that begin with `prefix`."""
    return Request("GET", "/v1/kv/" + quote(prefix), {"recurse": "true"})


def entry_in(answer: Answer) -> Entry | None:
    """Decodes the response about one key."""
    return next(iter(_decode(answer)), None)


def entries_in(answer: Answer, prefix: str) -> dict[str, Entry]:
    """Decodes the response to `list_request`. Raises `Hidden` if the token may read none of the keys."""
    entries = _decode(answer)
    if not entries and answer.is_filtered:
        raise Hidden(f"the token may read none of the keys that begin with {prefix!r}: it needs `key` read on them")
    return {entry.key: entry for entry in entries}


def _decode(answer: Answer) -> list[Entry]:
    # The response for a missing key has an index. That for a wrong path has none.
    if answer.status == 404 and (answer.index or not answer.body):
        return []
    rows = answer.done().json()
    try:
        return [Entry.decode(row) for row in rows]
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise SpineError(f"the response is not a list of keys, check the registry URL: {error!r}") from error


def _guard(expected: int | None) -> dict[str, str]:
    if expected is not None and expected < 0:
        raise ValueError(f"`expected` is the index of an entry, or 0 for none, not {expected}")
    return {} if expected is None else {"cas": str(expected)}


def _check_guard(answer: Answer, key: str, expected: int | None) -> None:
    if answer.done().json() is True:
        return
    if answer.is_repeat:
        # The change may be this very write. After a `Conflict`, the caller would apply it a second time.
        raise Unavailable(f"a server didn't answer, and key {key!r} has changed, maybe by this write: read it")
    state = f"doesn't have the index {expected}" if expected else "exists"
    raise Conflict(f"key {key!r} {state}, so nothing was written: read it again")
