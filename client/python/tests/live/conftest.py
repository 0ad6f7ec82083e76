"""Fixtures with real servers. The variable `SPINE_BIN` names their program."""

import json
import os
import re
import subprocess
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from ..conftest import AnySpine
from ..wait import until

Connect = Callable[..., AnySpine]

MANAGEMENT = "5f0c1d52-7b1e-4c57-9a55-0e6f3b8a2d41"
FREE_PORTS = ["--http-addr=127.0.0.1:0", "--grpc-addr=127.0.0.1:0", "--dns-addr=off", "--etcd-addr=off"]


class Server:
    """Server that is ready."""

    def __init__(self, process: subprocess.Popen[bytes], summary: str) -> None:
        self.process = process
        self.summary = summary
        self.url = re.findall(r"(http://\S+)/v1/", summary)[0]
        self.grpc = re.findall(r"gRPC API +(\S+)", summary)[0]

    def put(self, path: str, body: object = None) -> Any:
        """Sends a request with the management token."""
        request = urllib.request.Request(self.url + path, json.dumps(body).encode(), method="PUT")
        request.add_header("X-Consul-Token", MANAGEMENT)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
            return json.load(response)

    def token(self, rules: str) -> str:
        """Creates a token with these rules."""
        policy = self.put("/v1/acl/policy", {"Name": os.urandom(8).hex(), "Rules": rules})
        return str(self.put("/v1/acl/token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"])


@contextmanager
def running(directory: Path, *arguments: str, **variables: str) -> Iterator[Server]:
    """Runs `spine` with these arguments and variables, and with `directory` as its home."""
    log = directory / "log"
    with log.open("wb") as file:
        command, environment = [os.environ["SPINE_BIN"], *arguments], {"HOME": str(directory), **variables}
        process = subprocess.Popen(command, env=environment, cwd=directory, stdout=file, stderr=file)
    try:
        # This line of the summary follows the addresses.
        until(lambda: process.poll() is not None or "\n  access mode " in log.read_text())
        assert process.poll() is None, log.read_text()
        yield Server(process, log.read_text())
    finally:
        process.kill()
        process.wait()


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with running(tmp_path, "dev", "--data-dir=data", *FREE_PORTS) as server:
        yield server


@pytest.fixture
def governed(tmp_path: Path) -> Iterator[Server]:
    """Server that needs a credential for every request."""
    arguments = ["dev", "--data-dir=data", "--governance=all", *FREE_PORTS]
    with running(tmp_path, *arguments, SPINE_INITIAL_MANAGEMENT_TOKEN=MANAGEMENT) as server:
        yield server


@pytest.fixture
def spine(connect: Connect, server: Server) -> AnySpine:
    return connect(server.url)
