"""Servers of a cluster: their addresses, and the order in which they are asked."""

import http.client
import re
import socket
import ssl
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple
from urllib.parse import urlsplit

from ._log import TroubleLog as _TroubleLog
from .exceptions import Unavailable
from .message import Answer, Request, Visibility
from .tls import TlsFiles

# Statuses after which the next server is asked. A server returns 500 if it has no leader or doesn't know the outcome. A
# proxy returns 429 or 5xx if a server is overloaded or shuts down.
_STATUSES_TO_RETRY = frozenset({429, 500, 502, 503, 504})
#: Consul's texts for a `datacenter` that can't be read, with their meanings.
_LINK_PROBLEMS = {
    "No path to datacenter": "no cluster is linked under the name in `datacenter`",
    "Remote DC has no server currently reachable": "the link in `datacenter` is new, or has been down for too long",
}

# Errors after which the server has certainly not received the request.
_ERRORS_BEFORE_SENDING = (ConnectionRefusedError, socket.gaierror, ssl.SSLCertVerificationError)

# Largest delay that a server adds to the wait time of a blocking query, as a fraction of it. The delay is random, so
# that not all queries end at the same time.
_WAIT_JITTER = 1 / 16

# Seconds after which a server counts as silent, if there is another one to ask. It gets the client's whole timeout once
# all others have failed.
_SILENT_AFTER = 1.0
# Seconds for which a silent server is asked last.
_SILENCE_LASTS = 10.0
# Longest wait of a blocking query if there are several servers. Only its end shows that its server hangs.
_WAIT_MAX = 3.0


@dataclass(frozen=True)
class Server:
    """Address of one server."""

    url: str
    secure: bool
    host: str
    port: int
    #: Path in front of `/v1`, without a slash at its end.
    prefix: str
    #: Certificates for `https`.
    tls: TlsFiles = TlsFiles()

    @classmethod
    def parse(cls, url: str, tls: TlsFiles = TlsFiles()) -> Server:
        """Parses `http://HOST:PORT` or `https://HOST:PORT`, with or without a path."""
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError(f"a registry URL looks like http://HOST:PORT, not {url!r}")
        secure = parts.scheme == "https"
        port = parts.port or (443 if secure else 80)
        return cls(url, secure, parts.hostname, port, parts.path.rstrip("/"), tls)


class _Attempt(NamedTuple):
    """Request as it is sent to one server."""

    server: Server
    request: Request
    #: Seconds for the connection, and for the response apart from the request's wait.
    patience: float

    @property
    def timeout(self) -> float:
        """Seconds to wait for the response."""
        return self.patience + self.request.wait * (1 + _WAIT_JITTER)


class Servers:
    """All servers of a client. The one that answered last is asked first."""

    def __init__(self, urls: str | Sequence[str], timeout: float, tls: TlsFiles = TlsFiles()) -> None:
        """Parses the URLs, and checks the certificates if a URL is `https`.

        `timeout`: seconds to wait for the response of one server. A blocking query adds its own wait time.
        """
        urls = [urls] if isinstance(urls, str) else urls
        if not urls:
            raise ValueError("at least one registry URL is needed")
        self._servers = [Server.parse(url.rstrip("/"), tls) for url in urls]
        if any(server.secure for server in self._servers):
            tls.check()
        self._urls = [server.url for server in self._servers]
        self._timeout = timeout
        self._preferred_index = 0
        self._silent_until: dict[Server, float] = {}
        self._freshness = _TroubleLog("read from a server that has a leader")

    def round(self, *, writes: bool = True) -> Round:
        """Returns the attempts for one request: each server once, beginning with the one that answered last."""
        first = self._preferred_index
        return Round(self, self._servers[first:] + self._servers[:first], writes=writes)

    def prefer(self, server: Server) -> None:
        """Makes this server the first one to be asked."""
        self._preferred_index = self._servers.index(server)
        self._silent_until.pop(server, None)

    def timeout(self, request: Request) -> float:
        """Returns the seconds to wait for the response of one server."""
        return self._patience(request) + request.wait * (1 + _WAIT_JITTER)

    def _patience(self, request: Request) -> float:
        return self._timeout if request.timeout is None else min(self._timeout, request.timeout)

    def _are_all_silent(self) -> bool:
        return all(self._is_silent(server) for server in self._servers)

    def _is_silent(self, server: Server) -> bool:
        return time.monotonic() < self._silent_until.get(server, 0.0)


class Round:
    """Attempts to send one request, to one server after the other.

    No request of this package does harm if it is sent twice. Therefore all of them, including writes, are repeated on
    the next server. A write may then be refused after its first attempt was applied, which `Answer.is_repeat` tells.
    """

    def __init__(self, servers: Servers, turns: Sequence[Server], *, writes: bool = True) -> None:
        """Creates the attempts. `turns`: the servers in the order in which they are asked."""
        self._servers = servers
        self._writes = writes
        self._order = turns
        self._failures: list[str] = []
        self._may_be_applied = False
        self._timed_out: set[Server] = set()
        self._without_leader: list[Server] = []

    def __iter__(self) -> Iterator[Server]:
        return iter(self._order)

    def _attempts(self, request: Request) -> Iterator[_Attempt]:
        """Yields the attempts. Each must be settled, or recorded as failed, before the next one is taken."""
        patience, has_choice = self._servers._patience(request), len(self._order) > 1
        if has_choice:
            request = replace(request, wait=min(request.wait, _WAIT_MAX))
        is_brief = has_choice and (request.method == "GET" or request.is_idempotent) and _SILENT_AFTER < patience
        first_patience = _SILENT_AFTER if is_brief else patience
        silent = [server for server in self._order if has_choice and self._servers._is_silent(server)]
        heard = [server for server in self._order if server not in silent]
        yield from (_Attempt(server, request, first_patience) for server in heard)
        if request.may_be_stale:
            stale = replace(request, query={**request.query, "stale": "true"})
            # A server that has just lost its quorum waits for a leader, and seems to be silent.
            order = [*self._without_leader, *(server for server in self._order if server in self._timed_out), *silent]
            yield from (_Attempt(server, stale, min(patience, _SILENT_AFTER)) for server in order)
        hurried = [server for server in heard if is_brief and server in self._timed_out]
        yield from (_Attempt(server, request, patience) for server in [*silent, *hurried])

    def _settle(self, attempt: _Attempt, answer: Answer) -> Answer | None:
        """Like `settle`, and marks the response to a request that was made stale."""
        settled = self.settle(attempt.server, answer)
        if settled is None or not attempt.request.may_be_stale:
            return settled
        if "stale" not in attempt.request.query:
            self._servers._freshness.succeeded()
            return settled
        self._servers._freshness.failed(Unavailable(f"lookups use the state of {attempt.server.url}, which may be old"))
        return replace(settled, is_stale=True)

    def settle(self, server: Server, answer: Answer) -> Answer | None:
        """Returns the final response, or `None` if the next server must be asked."""
        if answer.status == 500 and (problem := _LINK_PROBLEMS.get(answer.text())):
            # All servers have the same links.
            raise Unavailable(f"{problem}; see `spine link list`")
        if answer.status in _STATUSES_TO_RETRY:
            self._failures.append(f"{server.url}: {answer.status} {answer.text()[:200]}")
            if answer.status == 500:
                self._without_leader.append(server)
            self._may_be_applied |= answer.status != 429 and answer.text() != "No cluster leader"
            return None
        self._servers.prefer(server)
        return replace(answer, is_repeat=self._writes and self._may_be_applied)

    def settled_by(self, server: Server, answer: Answer) -> bool:
        """Returns true if this response is final, and false if the next server must be asked."""
        return self.settle(server, answer) is not None

    def failed(self, server: Server, error: Exception) -> None:
        """Records that this server didn't respond."""
        self._failures.append(f"{server.url}: {_describe(server, error)}")
        self._may_be_applied |= not isinstance(error, _ERRORS_BEFORE_SENDING)
        if isinstance(error, TimeoutError):
            self._timed_out.add(server)
            self._servers._silent_until[server] = time.monotonic() + _SILENCE_LASTS

    def _was_closed(self) -> None:
        """Records that a kept connection ended without a response. Its server may have read the request first."""
        self._may_be_applied = True

    def unavailable(self) -> Unavailable:
        """Creates the exception for the case that all servers failed. Its text contains the error of each."""
        failures = "; ".join(dict.fromkeys(self._failures))
        return Unavailable(f"no registry server could answer, try again or check the URLs: {failures}")


def answer_of(response: http.client.HTTPResponse, body: bytes, *, has_token: bool) -> Answer:
    """Converts a response."""
    visibility = Visibility.ALL
    if response.headers.get("X-Consul-Results-Filtered-By-ACLs") == "true":
        visibility = Visibility.FILTERED
    elif response.headers.get("X-Consul-Default-ACL-Policy") == "deny" and not has_token:
        visibility = Visibility.UNKNOWN
    link_age = _number_in(response.headers, "X-Spine-Link-Age")
    index, host_address = index_of(response.headers), response.headers.get("X-Spine-Host-Address", "")
    answer = Answer(response.status, body, index, visibility, link_age=link_age, host_address=host_address)
    return replace(answer, create_revision=_number_in(response.headers, "X-Spine-Create-Revision"))


def index_of(headers: http.client.HTTPMessage) -> int:
    """Returns the index in the header `X-Consul-Index`; 0 if it is missing or invalid."""
    return _number_in(headers, "X-Consul-Index")


def _number_in(headers: http.client.HTTPMessage, name: str) -> int:
    value = headers.get(name, "")
    return int(value) if re.fullmatch(r"[0-9]{1,20}", value) else 0


def _describe(server: Server, error: Exception) -> str:
    """Describes a failed attempt. Names a wrong scheme or port instead of the bytes that it has caused."""
    ports = "the HTTP API usually has port 8500 for http:// and 8501 for https://"
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"{error.strerror}; check ca_file and server_name"
    if isinstance(error, ssl.SSLError) and error.reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
        return f"this port doesn't speak TLS; {ports}"
    if isinstance(error, (http.client.RemoteDisconnected, ConnectionResetError, ssl.SSLEOFError)):
        return f"the connection was closed without a response; {ports}"
    if isinstance(error, http.client.BadStatusLine):
        # An alert of TLS begins with these bytes, and a frame of HTTP/2 with its length in three bytes.
        if str(error).startswith("\x15\x03"):
            return f"this port speaks TLS; {ports}"
        if str(error).startswith("\x00\x00"):
            return f"this is the gRPC port; {ports}"
        return f"the response isn't HTTP; {ports}"
    return str(error) or type(error).__name__
