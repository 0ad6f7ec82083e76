"""Requests, responses and operations, without I/O.

An *operation* is a generator. It yields requests, receives their responses, and returns the result for the caller. A
request that fails raises its `SpineError` at the `yield`. The same operations run in threads and in asyncio tasks, so
each rule is written only once.
"""

import json
from collections.abc import Generator, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Any, TypeVar
from urllib.parse import quote, urlencode

from .exceptions import Forbidden, SpineError, Unavailable

T = TypeVar("T")

#: Generator that yields requests, receives responses and returns a `T`.
Operation = Generator["Request", "Answer", T]


@dataclass(frozen=True)
class Request:
    """HTTP request that any server of the cluster can answer."""

    method: str
    #: Percent-encoded.
    path: str
    query: Mapping[str, str] = field(default_factory=dict)
    body: bytes | None = None
    #: Seconds for which the server may delay the response of a blocking query until there is a change.
    wait: float = 0.0
    #: Seconds to pause before the request is sent.
    delay: float = 0.0
    #: Seconds to wait for the response of one server, if that must be less than the client's timeout.
    timeout: float | None = None
    #: True for a write whose repetition can't be refused, so that a slow server is left as soon as for a read.
    is_idempotent: bool = False
    #: True for a read that takes the state of one server, if none has a leader.
    may_be_stale: bool = False
    #: True for a write that takes effect each time. If a kept connection ended, it would be sent again.
    needs_new_connection: bool = False

    def after(self, index: int, wait: float) -> Request:
        """Returns this request as a blocking query for changes after `index`. With 0, it is answered at once."""
        return replace(self, query={**self.query, "index": str(index)}, wait=wait) if index else self

    @property
    def target(self) -> str:
        """Path and query string."""
        query = {**self.query, "wait": f"{self.wait:g}s"} if self.wait else self.query
        return self.path + ("?" + urlencode(query, quote_via=quote) if query else "")


class Visibility(Enum):
    """Completeness of a list in a response."""

    ALL = auto()
    #: The registry has left out rows that the token may not read.
    FILTERED = auto()
    #: The registry has access control, and doesn't tell a client without a token whether it has left out rows.
    UNKNOWN = auto()


@dataclass(frozen=True)
class Answer:
    """Response of a server, with a status below 500 other than 429."""

    status: int
    body: bytes
    #: Index for the next blocking query, from the header `X-Consul-Index`; 0 if the response has none.
    index: int = 0
    visibility: Visibility = Visibility.ALL
    #: True if another server got this write before, and may have applied it.
    is_repeat: bool = False
    #: Seconds since the copy of a linked cluster was last current, if it is from one whose link is down.
    link_age: int = 0
    #: True if no server had a leader, and this is the state of one of them.
    is_stale: bool = False
    #: Address of the host whose agent has returned a list of instances; empty if a server has.
    host_address: str = ""
    #: Revision that created the key which a session has acquired; 0 from a server that doesn't say it.
    create_revision: int = 0

    @property
    def is_filtered(self) -> bool:
        """True if the registry says that it has left out rows."""
        return self.visibility is Visibility.FILTERED

    def json(self) -> Any:
        """Decodes the body as JSON. Raises `SpineError` if it isn't JSON."""
        try:
            return json.loads(self.body)
        except ValueError as error:
            raise SpineError(f"the registry answered something that is not JSON: {self.text()[:200]!r}") from error

    def text(self) -> str:
        """Returns the body as text, for messages."""
        return self.body.decode("utf-8", "replace").strip()

    def done(self) -> Answer:
        """Returns this response. Raises `SpineError` if the registry refused the request, and `Forbidden` if the token
        doesn't allow it. The refusal of a write that another server may have applied is `Unavailable`."""
        if self.status >= 300 and self.is_repeat:
            refusal = f"{self.status} {self.text()}"
            raise Unavailable(f"a server didn't answer and may have applied the write; the next one refused: {refusal}")
        if self.status in (401, 403):
            raise Forbidden(f"the registry refused: {self.status} {self.text()}")
        if self.status >= 300:
            raise SpineError(f"the registry refused: {self.status} {self.text()}")
        return self


def _changing[R](operation: Operation[R], **changes: Any) -> Operation[R]:
    """Returns the same operation, with these fields replaced in each of its requests."""
    try:
        request = next(operation)
        while True:
            try:
                answer = yield replace(request, **changes)
            except SpineError as error:
                request = operation.throw(error)
            else:
                request = operation.send(answer)
    except StopIteration as end:
        result: R = end.value
        return result
    finally:
        operation.close()
