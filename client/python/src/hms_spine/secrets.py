"""Operations on secrets: encrypted values with numbered versions."""

import base64
from typing import Any
from urllib.parse import quote

from .exceptions import NotFound, SpineError, Unavailable
from .keys import KeyWatch
from .message import Answer, Operation, Request


def read(name: str, version: int | None = None) -> Operation[bytes]:
    """Returns the value of a secret. Raises `NotFound` if there is none, or not this version."""
    query = {} if version is None else {"version": str(version)}
    answer = _found((yield Request("GET", _path(name), query)))
    return base64.b64decode(_field(answer, "Value"))


def watch(name: str) -> KeyWatch[bytes | None]:
    """Creates the watch of a secret's value."""
    return KeyWatch(Request("GET", _path(name)), _value_in)


def write(name: str, value: bytes | str, expected: int | None = None) -> Operation[int]:
    """Stores the next version of a secret, and returns its number."""
    query = {} if expected is None else {"cas": str(expected)}
    body = value.encode() if isinstance(value, str) else value
    return (yield from _write(name, query, body))


def rotate(name: str) -> Operation[int]:
    """Stores a random value as the next version of a secret, and returns its number."""
    return (yield from _write(name, {"rotate": "1"}, b""))


def delete(name: str) -> Operation[bool]:
    """Deletes a secret with all its versions. Returns false if there is none."""
    answer = (yield Request("DELETE", _path(name))).done()
    was_found = answer.json() is True
    if answer.is_repeat and not was_found:
        raise Unavailable(f"a server didn't answer, and there is no secret {name!r} now, maybe because of this call")
    return was_found


def newest(prefix: str = "") -> Operation[dict[str, int]]:
    """Returns the names of the secrets that the token may read, with their newest versions."""
    found: dict[str, int] = {}
    query = {"prefix": prefix}
    while True:
        page = (yield Request("GET", "/v1/spine/secrets", query)).done()
        rows = _field(page, "Secrets")
        found.update((row["Name"], row["Versions"][-1]) for row in rows)
        if not rows or not _field(page, "More"):
            return found
        query = {"prefix": prefix, "after": rows[-1]["Name"]}


def _value_in(answer: Answer) -> bytes | None:
    return None if answer.status == 404 else base64.b64decode(_field(answer.done(), "Value"))


def _write(name: str, query: dict[str, str], body: bytes) -> Operation[int]:
    answer = yield Request("PUT", _path(name), query, body, needs_new_connection=True)
    return int(_field(_found(answer), "Version"))


def _path(name: str) -> str:
    if not name:
        raise ValueError("a secret needs a name")
    return "/v1/spine/secret/" + quote(name, safe="")


def _found(answer: Answer) -> Answer:
    if answer.status == 404 and not answer.is_repeat:
        raise NotFound(answer.text())
    return answer.done()


def _field(answer: Answer, name: str) -> Any:
    """Returns a field of the JSON object in a response. The error doesn't show the response, which may hold a value."""
    try:
        return answer.json()[name]
    except (KeyError, TypeError, SpineError):
        raise SpineError(f"the response has no {name!r}: check the registry URL and its release") from None
