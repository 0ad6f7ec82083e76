"""Python's file server, which answers with the path that arrived, and the files that it may stand for.

Usage: paths.py PORT
"""

import sys
from http import HTTPStatus
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote


class Handler(SimpleHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        path = self.path.partition("?")[0]
        # Beside its own reading: that of servers which end a path at a semicolon, or decode it twice.
        readings = [path, path.partition(";")[0], unquote(path).replace("?", "%3F").replace("#", "%23")]
        self.directory = "/"
        body = "\n".join([path, *map(self.translate_path, readings)]).encode(errors="replace")
        # It is also the authorizer, which refuses everybody.
        self.send_response_only(HTTPStatus.FORBIDDEN if path.startswith("/check/") else HTTPStatus.OK)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
