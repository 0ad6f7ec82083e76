"""Sends the same calls directly, through two sidecars and through a gateway, and compares what both ends see.

The arguments are these three ports for an HTTP service, and then for a TCP service. This program is both services.
`TRAFFIC_SEED` and `TRAFFIC_CALLS` choose other calls.
"""

import hashlib
import os
import random
import re
import socket
import socketserver
import sys
import threading
from collections import Counter
from dataclasses import dataclass, field

import traffic_clients

WAYS = ("direct", "sidecars", "gateway")

# Differences that `docs/reference/mesh.md` lists, as patterns for `WAY: DIFFERENCE`. Each must occur, and no other.
INTENDED = [
    r".*: request header (x-request-id|x-forwarded-proto|x-forwarded-client-cert) is added",
    r"gateway: request header (x-forwarded-for|x-envoy-external-address) is added",
    r"gateway: request header x-forwarded-(for|proto) is changed",
    r".*: request header host is added",
    r".*: request header upgrade is removed",
    r".*: response header (date|x-envoy-upstream-service-time) is added",
    r"gateway: with a path that isn't normal, (it is refused|request target is .*)",
    r"gateway: with more than 60 KiB of headers, it is refused",
    r".*: with a half-closed connection, .*",
]
# Each hop has these for itself.
OF_ONE_HOP = {"connection", "keep-alive", "transfer-encoding", "content-length"}


@dataclass
class Message:
    """Request or response."""

    line: str
    headers: list = field(default_factory=list)
    body: bytes = b""
    framing: str = "length"
    trailers: list = field(default_factory=list)

    def head(self):
        framing = {"length": [("Content-Length", len(self.body))], "chunks": [("Transfer-Encoding", "chunked")]}
        return (self.line + "\r\n" + fields(self.headers + framing.get(self.framing, []))).encode("latin-1")

    def content(self):
        if self.framing != "chunks":
            return self.body
        chunks = (self.body[at : at + 5000] for at in range(0, len(self.body), 5000))
        return b"".join(b"%x\r\n%s\r\n" % (len(it), it) for it in chunks) + b"0\r\n" + fields(self.trailers).encode()


def fields(pairs):
    return "".join(f"{name}: {value}\r\n" for name, value in pairs) + "\r\n"


def read_fields(stream):
    """Returns the values of each name, joined. HTTP gives no meaning to the case of names, or to their order."""
    values = {}
    while line := stream.readline().decode("latin-1").strip("\r\n"):
        name, _, value = line.partition(":")
        values.setdefault(name.lower(), []).append(value.strip())
    return {name: ("\n" if name == "set-cookie" else ",").join(all) for name, all in values.items()}


def read_body(stream, headers, ends_with_connection):
    """Returns the digest of the body, and the trailers."""
    body, trailers = b"", {}
    if "chunked" in headers.get("transfer-encoding", ""):
        while size := int(stream.readline(), 16):
            body += stream.read(size)
            stream.readline()
        trailers = read_fields(stream)
    elif "content-length" in headers or ends_with_connection:
        body = stream.read(int(headers.get("content-length", -1)))
    return hashlib.sha256(body).hexdigest(), trailers


class Service(socketserver.StreamRequestHandler):
    """Notes each request, and gives the planned response."""

    response = Message("HTTP/1.1 200 OK")
    refuses_body = False
    seen = None

    def handle(self):
        while line := self.rfile.readline().decode("latin-1").split():
            seen = Service.seen = {"method": line[0], "target": line[1], "header": read_fields(self.rfile)}
            response, waits = Service.response, "expect" in seen["header"]
            if waits and Service.refuses_body:
                return self.wfile.write(Message("HTTP/1.1 417 No", [("Connection", "close")]).head())
            if waits:
                self.wfile.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            seen["body"], seen["trailer"] = read_body(self.rfile, seen["header"], False)
            self.wfile.write(response.head() + (b"" if line[0] == "HEAD" else response.content()))
            if response.framing == "close" or line[2] == "HTTP/1.0":
                return


def call(port, request, half_closes):
    """Returns what the service and the caller have seen."""
    Service.seen, got = None, {}
    with socket.create_connection(("127.0.0.1", port), 30) as connection, connection.makefile("rb") as stream:
        try:
            connection.sendall(request.head())
            status = None
            if ("Expect", "100-continue") in request.headers:
                status, headers = stream.readline().split()[1], read_fields(stream)
                got["first status"] = status
            if status in (None, b"100"):
                connection.sendall(request.content())
                if half_closes:
                    connection.shutdown(socket.SHUT_WR)
                status, headers = stream.readline().split()[1], read_fields(stream)
            got.update(status=status, header=headers)
            if not request.line.startswith("HEAD") and status not in (b"204", b"304"):
                got["body"], got["trailer"] = read_body(stream, headers, True)
        except (ConnectionError, IndexError):
            got["status"] = "none"
    return {"request": Service.seen or {}, "response": got}


def differences(direct, proxied):
    for side in "request", "response":
        for part in direct[side].keys() | proxied[side].keys():
            before, after = direct[side].get(part), proxied[side].get(part)
            if not (isinstance(before, dict) and isinstance(after, dict)):
                yield from [f"{side} {part} is {str(after)[:40]}"] * (before != after)
                continue
            for name in (before.keys() | after.keys()) - OF_ONE_HOP:
                if before.get(name) != after.get(name):
                    how = "added" if name not in before else "removed" if name not in after else "changed"
                    yield f"{side} {part} {name} is {how}"


def generate(rng):
    """Returns a request, its response, and the reasons for which the gateway or all proxies may treat it otherwise."""

    def sometimes(*choices):
        return [pair for choice in choices if rng.random() < 0.12 for pair in choice]

    def body():
        return rng.randbytes(rng.choice([0, 1, 3000, 300_000]))

    is_old = rng.random() < 0.2
    method = rng.choice("GET GET POST POST PUT DELETE PATCH HEAD OPTIONS PROPFIND PURGE QUERY BREW".split())
    odd = rng.choice(["//a", "/a/../b", "/a%2Fb", "/%7Ea"]) if rng.random() < 0.1 else None
    target = odd or rng.choice(["/", "/a/b.txt", "/a;v=1", "/%C3%A4%20b", "/a:b@c", "/" + "x" * 4000])
    target += rng.choice(["", "?", "?a=1&a=%2F+b", "?a[]={|}"])
    request = Message(f"{method} {target} HTTP/1.{int(not is_old)}", framing="none")
    if not is_old or rng.random() < 0.5:
        request.headers.append(("Host", rng.choice(["shop.test", "Shop.Test:8080", "[::1]:80"])))
    # This method's standard demands the header, and so does Envoy.
    request.headers += [("Content-Type", "text/plain")] * (method == "QUERY")
    request.headers += sometimes(
        [("X_Under", "1"), ("X-Empty", "")],
        [("Accept", "a/b"), ("Accept", "c/d")],
        [("Authorization", "Bearer " + "t" * 20_000)],
        [("X-Huge", "h" * 200_000)],
        [(f"X-Many-{number}", "1") for number in range(300)],
        [("Cookie", "a=1; b=2"), ("X-Text", "caf\xe9")],
        [("X-Forwarded-For", "192.0.2.1"), ("X-Forwarded-Proto", "https")],
        [] if is_old else [("Connection", "Upgrade"), ("Upgrade", rng.choice(["TLS/1.2", "h2c", "SPDY/3.1"]))],
    )
    if method not in ("GET", "HEAD") and rng.random() < 0.8:
        request.body, request.framing = body(), "length" if is_old else rng.choice(["length", "chunks"])
        request.trailers = sometimes([("X-Sum", "1")], [("X-Count", "2")])
        if not is_old and request.body and rng.random() < 0.3:
            request.headers.append(("Expect", "100-continue"))

    status = rng.choice([200, 200, 200, 201, 204, 302, 304, 404, 418, 500, 503])
    response = Message(f"HTTP/1.1 {status} Any", framing="none")
    response.headers = sometimes(
        [("Server", "mine")],
        [("Set-Cookie", "a=1"), ("Set-Cookie", "b=2; Path=/")],
        [("Location", "http://shop.test:8080/a")],
        [("X-Large", "l" * 100_000)],
        [(f"X-Many-{number}", "1") for number in range(300)],
    )
    if status not in (204, 304):
        response.body, response.framing = body(), rng.choice(["length", "close"] + ["chunks"] * (not is_old))
        response.headers += [("Connection", "close")] * (response.framing == "close" or is_old)
        response.trailers = sometimes([("X-Sum", "1")], [("X-Count", "2")])
    excuse = "a path that isn't normal" if odd else "more than 60 KiB of headers" if len(request.head()) > 61_440 else None
    return request, response, excuse


def compare_generated(ports):
    rng, found = random.Random(int(os.getenv("TRAFFIC_SEED", "1"))), Counter()
    for _ in range(int(os.getenv("TRAFFIC_CALLS", "400"))):
        request, Service.response, excuse = generate(rng)
        Service.refuses_body = rng.random() < 0.3
        direct = call(ports[0], request, False)
        assert direct["response"]["status"] != "none", request.line
        for way, port in zip(WAYS[1:], ports[1:]):
            proxied, is_excused = call(port, request, False), excuse and way == "gateway"
            # A refusal can reset the connection while the request is sent.
            is_refused = is_excused and not proxied["request"] and proxied["response"]["status"] in (b"400", b"431", "none")
            for difference in ["it is refused"] if is_refused else differences(direct, proxied):
                has_reason = is_excused and difference.startswith(("it is refused", "request target"))
                text = f"{way}: with {excuse}, {difference}" if has_reason else f"{way}: {difference}"
                if not found[text] and not any(re.fullmatch(pattern, text) for pattern in INTENDED):
                    print(f"{text}\n  {request.head()[:300]}\n  {Service.response.head()[:200]}", file=sys.stderr)
                found[text] += 1
    # Last, because the service may get such a request after its caller has given up.
    Service.response, request = Message("HTTP/1.1 200 OK"), Message("GET / HTTP/1.1", [("Host", "a")], framing="none")
    direct = call(ports[0], request, True)
    for way, port in zip(WAYS[1:], ports[1:]):
        found.update(f"{way}: with a half-closed connection, {it}" for it in differences(direct, call(port, request, True)))
    for pattern in INTENDED:
        matching = [text for text in found if re.fullmatch(pattern, text)]
        print(f"{sum(found.pop(text) for text in matching):6} {pattern}")
        assert matching, f"this difference doesn't occur: {pattern}"
    assert not found, f"differences that aren't intended: {found.most_common(20)}"


class Counting(socketserver.StreamRequestHandler):
    """Answers when the caller has closed its half of the connection."""

    def handle(self):
        self.wfile.write(b"%d" % len(self.rfile.read()))


def serve(port, handler):
    socketserver.ThreadingTCPServer.allow_reuse_address = socketserver.ThreadingTCPServer.daemon_threads = True
    server = socketserver.ThreadingTCPServer(("127.0.0.1", port), handler)
    threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
    return server


def main():
    ports = [int(port) for port in sys.argv[1:]]
    http, tcp = ports[:3], ports[3:]
    serve(http[0], Service)

    Service.response = Message("HTTP/1.1 200 OK", body=b"served")
    for name, client in traffic_clients.http_clients():
        seen = []
        for way, port in zip(WAYS, http):
            Service.seen = None
            assert client(port) == "served", f"{name}, {way}"
            seen.append([Service.seen[part] for part in ("method", "target", "body")])
        assert seen[0] == seen[1] == seen[2], f"{name}: {seen}"
        print(f"{name}: the same in all ways")
    compare_generated(http)

    with serve(tcp[0], Counting) as server:
        for port in tcp:
            with socket.create_connection(("127.0.0.1", port), 30) as connection:
                connection.sendall(b"x" * 300_000)
                connection.shutdown(socket.SHUT_WR)
                assert connection.makefile("rb").read() == b"300000", f"a half-closed connection to {port}"
        server.shutdown()
    answers = traffic_clients.postgres(tcp)
    assert answers == ["5000050000"] * 3, answers
    print("PostgreSQL: the same in all ways")


main()
