"""Instance of a service for the tests."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Echo(ThreadingHTTPServer):
    """Instance that records its requests. The last part of a path is its status, `hang`, `stall`, `drop` or `moved`."""

    def __init__(self, protocol: str = "HTTP/1.0") -> None:
        self.callers: set[object] = set()
        self.requests: list[tuple[str, dict[str, str], bytes]] = []
        self.is_closing = threading.Event()
        echo = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = protocol

            def do_GET(self) -> None:
                echo.callers.add(self.client_address)
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
                echo.requests.append((self.path, dict(self.headers), body))
                wish = self.path.partition("?")[0].rpartition("/")[2]
                if wish == "hang":
                    echo.is_closing.wait()
                elif wish == "stall":
                    self.send_response(200)
                    self.send_header("Content-Length", "1")
                    self.end_headers()
                    echo.is_closing.wait()
                elif wish != "drop":
                    self.send_response(302 if wish == "moved" else int(wish) if wish.isdigit() else 200)
                    self.send_header("Location", echo.url + self.path.replace("moved", "200"))
                    self.send_header("Set-Cookie", "flavor=plain")
                    self.send_header("Content-Length", "0")
                    self.end_headers()

            do_POST = do_GET

            def log_message(self, format: str, *args: object) -> None:
                """Logs nothing."""

        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.is_closing.set()
        self.shutdown()
        self.server_close()
