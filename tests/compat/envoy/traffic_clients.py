"""Real clients for `traffic.py`. Each gets a port, posts to it with its defaults, and returns the response's body."""

import glob
import os
import subprocess
import tempfile
import time
import urllib.request
from contextlib import contextmanager
from pathlib import Path

JAVA = """
import java.net.URI;
import java.net.http.*;

class Post {
    public static void main(String[] arguments) throws Exception {
        var request = HttpRequest.newBuilder(URI.create(arguments[0])).POST(HttpRequest.BodyPublishers.ofString("a"));
        System.out.print(HttpClient.newHttpClient().send(request.build(), HttpResponse.BodyHandlers.ofString()).body());
    }
}
"""

GO = """
package main

import (
	"io"
	"net/http"
	"os"
	"strings"
)

func main() {
	// A reader without a length is sent in chunks.
	response, err := http.Post(os.Args[1], "text/plain", io.MultiReader(strings.NewReader("a")))
	if err != nil {
		panic(err)
	}
	io.Copy(os.Stdout, response.Body)
}
"""

NGINX = """
daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
http {{
    access_log off; client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server {{ listen unix:{socket}; location / {{ proxy_pass http://127.0.0.1:{port}; }} }}
}}
"""


def run(*command, **options):
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=300, check=True, **options).stdout.strip()


def url(port):
    return f"http://127.0.0.1:{port}/a?b=c"


def curl(*options):
    return run("curl", "-sS", "--noproxy", "*", *options)


@contextmanager
def running(command, is_ready, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            end = time.monotonic() + 120
            while not is_ready():
                assert process.poll() is None and time.monotonic() < end, f"{command[0]} doesn't start"
                time.sleep(0.05)
            yield
        finally:
            process.terminate()


def http_clients():
    with tempfile.TemporaryDirectory() as name:
        place = Path(name)

        def nginx(port):
            socket, config = place / f"{port}.socket", place / f"{port}.conf"
            config.write_text(NGINX.format(socket=socket, port=port))
            with running(["nginx", "-p", place, "-c", config], socket.exists):
                return curl("--unix-socket", socket, "-d", "a", "http://shop.test/a?b=c")

        def python(port):
            return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url(port), b"a").read().decode()

        # curl asks before it sends more than 1 MiB.
        (place / "large").write_bytes(b"a" * 2_000_000)
        (place / "Post.java").write_text(JAVA)
        (place / "post.go").write_text(GO)
        run("javac", "Post.java", cwd=place)
        run("go", "build", "post.go", cwd=place, env={**os.environ, "CGO_ENABLED": "0"})
        yield "curl with Expect", lambda port: curl("--data-binary", f"@{place}/large", url(port))
        yield "curl with HTTP/1.0", lambda port: curl("-0", "-d", "a", url(port))
        yield "nginx", nginx
        yield "Python", python
        yield "Java", lambda port: run("java", "Post", url(port), cwd=place)
        yield "Go", lambda port: run(place / "post", url(port))


def postgres(ports):
    """Starts a database at the first port, and returns its answer to a query at each."""
    programs = Path(max(glob.glob("/usr/lib/postgresql/*/bin")))
    # It refuses to run as root.
    user = {"user": "nobody"} if os.getuid() == 0 else {}
    with tempfile.TemporaryDirectory() as place:
        os.chmod(place, 0o777)
        run(programs / "initdb", "--no-sync", "-A", "trust", "-U", "test", "data", cwd=place, **user)

        def is_ready():
            return subprocess.run([programs / "pg_isready", "-q", "-h", "127.0.0.1", "-p", str(ports[0])]).returncode == 0

        server = [programs / "postgres", "-D", "data", "-F", "-k", "", "-h", "127.0.0.1", "-p", str(ports[0])]
        query = ["-At", "-U", "test", "-h", "127.0.0.1", "-c", "select sum(n) from generate_series(1, 100000) n", "postgres"]
        with running(server, is_ready, cwd=place, stderr=subprocess.DEVNULL, **user):
            return [run(programs / "psql", "-p", str(port), *query) for port in ports]
