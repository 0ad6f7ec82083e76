"""In-memory registry for the tests, with only those routes that `hms_spine` uses."""

import base64
import json
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit


class _Server(ThreadingHTTPServer):
    # Largest number of connections that wait to be accepted. The default of 5 is too low for these tests.
    request_queue_size = 256


class Registry:
    """One server. A test may change its tables, and must then call `changed`."""

    def __init__(self, port: int = 0, tls: ssl.SSLContext | None = None) -> None:
        self.index = 0
        self.services: dict[tuple[str, str], dict[str, Any]] = {}
        self.keys: dict[str, tuple[bytes, int]] = {}
        self.status: dict[str, str] = {}
        #: All versions of each secret, the oldest first.
        self.secrets: dict[str, list[bytes]] = {}
        self.node = "n1"
        self.requests: list[str] = []
        #: Only token that is accepted; `None`: the registry is open.
        self.token: str | None = None
        #: Number of open blocking queries.
        self.waiting = 0
        self._down = False
        self._closed = False
        self._change = threading.Condition()
        # Index of the response that each thread is creating. It is read before the data, so the data can only be newer.
        self._response = threading.local()
        self._server = _Server(("127.0.0.1", port), self._handler())
        self.port = self._server.server_port
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.port}"
        if tls:
            self._server.socket = tls.wrap_socket(self._server.socket, server_side=True)
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    @property
    def down(self) -> bool:
        """True if each response is that of a server without a leader. Open blocking queries get it, too."""
        return self._down

    @down.setter
    def down(self, down: bool) -> None:
        with self._change:
            self._down = down
            self._change.notify_all()

    def changed(self) -> None:
        """Increases the index, and wakes the blocking queries."""
        with self._change:
            self.index += 1
            self._change.notify_all()

    def set_status(self, id: str, status: str) -> None:
        """Sets the status of the instance's check."""
        self.status[id] = status
        self.changed()

    def close(self) -> None:
        """Stops the server. Open requests get no response, and new connections are refused."""
        with self._change:
            self._closed = True
            self._change.notify_all()
        self._server.shutdown()
        self._server.server_close()

    def answer(self, method: str, target: str, body: bytes) -> tuple[int, bytes]:
        """Returns status and body of the response to one request."""
        self.requests.append(f"{method} {target}")
        if self.down:
            return 500, b"No cluster leader"
        parts = urlsplit(target)
        query = {key: values[0] for key, values in parse_qs(parts.query).items()}
        route, _, rest = parts.path.removeprefix("/v1/").partition("/")
        if route == "kv":
            return self._key(method, unquote(rest), query, body)
        if route == "spine":
            return self._secret(method, unquote(rest), query, body)
        if parts.path == "/v1/agent/service/register":
            return self._register(json.loads(body))
        if parts.path == "/v1/catalog/deregister":
            row = json.loads(body)
            self.services.pop((row["Node"], row["ServiceID"]), None)
            self.changed()
            return 200, b"true"
        if parts.path.startswith("/v1/agent/service/deregister/"):
            del self.services[self.node, unquote(rest.removeprefix("service/deregister/"))]
            self.changed()
            return 200, b""
        if parts.path.startswith("/v1/health/service/"):
            return self._health(unquote(rest.removeprefix("service/")), query)
        return 404, b"Invalid URL path"

    def _register(self, row: dict[str, Any]) -> tuple[int, bytes]:
        if any(len(value) > 512 for value in row.get("Meta", {}).values()):
            return 400, b"Invalid service meta: value is too long"
        self.services[self.node, row["ID"]] = row
        self.changed()
        return 200, b""

    def _health(self, name: str, query: dict[str, str]) -> tuple[int, bytes]:
        if "index" in query:
            with self._change:
                self.waiting += 1
                seconds = float(query["wait"].removesuffix("s"))
                self._change.wait_for(lambda: self._has_changed(int(query["index"])), seconds)
                self.waiting -= 1
            if self._down:
                return 500, b"No cluster leader"
        self._response.index = self.index + 1
        entries = [self._entry(key) for key, row in list(self.services.items()) if row["Name"] == name]
        return 200, json.dumps(entries).encode()

    def _has_changed(self, index: int) -> bool:
        return self.index + 1 != index or self._down or self._closed

    def _entry(self, key: tuple[str, str]) -> dict[str, Any]:
        row = self.services[key]
        checks = [{"CheckID": "serfHealth", "Status": "passing", "Definition": {}}]
        if check := row.get("Check"):
            status = self.status.get(row["ID"], check.get("Status", "critical"))
            definition = {"FailuresBeforeCritical": check["FailuresBeforeCritical"]}
            checks.append({"CheckID": f"service:{row['ID']}", "Status": status, "Definition": definition})
        service = {key: row[key] for key in ("ID", "Address", "Port", "Tags", "Meta", "Weights") if key in row}
        return {"Node": {"Node": key[0], "Address": "10.0.0.1"}, "Service": service, "Checks": checks}

    def _key(self, method: str, key: str, query: dict[str, str], body: bytes) -> tuple[int, bytes]:
        value, modified = self.keys.get(key, (b"", 0))
        if method == "GET":
            if not modified:
                return 404, b""
            row = {"Key": key, "Value": base64.b64encode(value).decode() or None, "ModifyIndex": modified}
            return 200, json.dumps([row]).encode()
        if "cas" in query and int(query["cas"]) != modified:
            return 200, b"false"
        self.index += 1
        if method == "DELETE":
            self.keys.pop(key, None)
        else:
            self.keys[key] = (body, self.index)
        return 200, b"true"

    def _secret(self, method: str, rest: str, query: dict[str, str], body: bytes) -> tuple[int, bytes]:
        kind, _, name = rest.partition("/")
        if kind == "secrets":
            # One row on each page.
            names = [name for name in sorted(self.secrets) if name.startswith(query.get("prefix", ""))]
            names = [name for name in names if name > query.get("after", "")]
            rows = [{"Name": name, "Versions": [*range(1, len(self.secrets[name]) + 1)]} for name in names[:1]]
            return 200, json.dumps({"Secrets": rows, "More": len(names) > 1}).encode()
        versions = self.secrets.get(name, [])
        number = int(query.get("version", len(versions)))
        if method == "DELETE":
            return 200, json.dumps(self.secrets.pop(name, None) is not None).encode()
        if method == "PUT" and int(query.get("cas", len(versions))) != len(versions):
            return 409, f"The newest version is {len(versions)}".encode()
        if method == "PUT" and (versions or "rotate" not in query):
            self.secrets[name] = [*versions, b"random" if "rotate" in query else body]
            return 200, json.dumps({"Version": len(versions) + 1}).encode()
        if method == "PUT" or not 1 <= number <= len(versions):
            return 404, b"There is no such secret"
        value = base64.b64encode(versions[number - 1]).decode()
        return 200, json.dumps({"Name": name, "Version": number, "Value": value}).encode()

    def _handler(self) -> type[BaseHTTPRequestHandler]:
        registry = self

        class Handler(BaseHTTPRequestHandler):
            def _respond(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
                registry._response.index = registry.index + 1
                if registry.token in (None, self.headers.get("X-Consul-Token")):
                    status, content = registry.answer(self.command, self.path, body)
                else:
                    status, content = 403, b"ACL not found"
                if registry._closed:
                    self.close_connection = True
                    return
                self.send_response(status)
                self.send_header("Content-Length", str(len(content)))
                self.send_header("X-Consul-Index", str(registry._response.index))
                self.end_headers()
                self.wfile.write(content)

            do_GET = do_PUT = do_DELETE = _respond

            def log_message(self, format: str, *args: object) -> None:
                """Logs nothing, to keep the output of pytest short."""

        return Handler
