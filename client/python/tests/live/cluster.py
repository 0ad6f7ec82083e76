"""Cluster of `spine init` with three servers and one agent, on free ports."""

import os
import re
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from hms_spine import Spine

from ..wait import until
from .conftest import FREE_PORTS, Server, running

_SERVER_OPTIONS = ["--data-dir=data", "--advertise=127.0.0.1", "--https-addr=127.0.0.1:0", "--peer-addr=127.0.0.1:0"]


def free_port() -> int:
    """Returns a port below those that the system gives to connections, so that none takes it during a restart."""
    while True:
        port = 20_000 + int.from_bytes(os.urandom(2), "big") % 12_000
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)):
                return port


class Cluster:
    """Running servers and agent."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self._directory = directory
        self.servers = [self._start_server(stack, "n1", "init")]
        invitation = self._invite("server", "--uses=2")
        self.servers += [self._start_server(stack, name, "join", invitation) for name in ("n2", "n3")]
        until(lambda: self.command("members").count(" votes ") == 3)
        self.urls = [re.findall(r"(https://\S+)/v1/", server.summary)[0] for server in self.servers]
        self.ca_file = str(directory / "n1/data/identity/ca.pem")
        self.agent_url = f"http://127.0.0.1:{free_port()}"
        self._agent = self._start_agent("--join", self._invite("host"))
        stack.callback(self._stop_agent)

    def command(self, *arguments: str) -> str:
        """Runs a command as the administrator of the first server, and returns its output."""
        environment = {"HOME": str(self._directory / "n1")}
        command = [os.environ["SPINE_BIN"], *arguments]
        result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def variables(self, application: str, *, at_agent: bool) -> dict[str, str]:
        """Returns the settings of an application, with the token that `spine app` gives it."""
        token = self._directory / f"{application}.token"
        if not token.exists():
            self.command("app", application, f"--out={token}")
        url = self.agent_url if at_agent else ",".join(self.urls)
        return {"SPINE_URL": url, "SPINE_CA_FILE": self.ca_file, "SPINE_TOKEN_FILE": str(token)}

    def client(self, application: str, *, at_agent: bool) -> Spine:
        """Returns a client with those settings."""
        url, ca_file, token_file = self.variables(application, at_agent=at_agent).values()
        return Spine(url.split(","), ca_file=ca_file, token_file=token_file)

    def restart_agent(self) -> None:
        """Stops the agent in order, and waits until it is ready again."""
        self._stop_agent()
        self._agent = self._start_agent()

    def _invite(self, *arguments: str) -> str:
        return max(self.command("invite", *arguments).split(), key=len)

    def _start_server(self, stack: ExitStack, name: str, *arguments: str) -> Server:
        (self._directory / name).mkdir()
        return stack.enter_context(
            running(self._directory / name, *arguments, f"--name={name}", *_SERVER_OPTIONS, *FREE_PORTS)
        )

    def _start_agent(self, *arguments: str) -> subprocess.Popen[bytes]:
        log, address = self._directory / "agent.log", self.agent_url.removeprefix("http://")
        options = ["--name=h1", "--data-dir=h1", f"--http-addr={address}", "--grpc-addr=off", "--dns-addr=off"]
        command = [os.environ["SPINE_BIN"], "agent", *arguments, *options]
        with log.open("wb") as file:
            agent = subprocess.Popen(command, env={"HOME": "h1"}, cwd=self._directory, stdout=file, stderr=file)
        until(lambda: agent.poll() is not None or "Consul HTTP API" in log.read_text())
        assert agent.poll() is None, log.read_text()
        return agent

    def _stop_agent(self) -> None:
        self._agent.terminate()
        self._agent.wait()


@contextmanager
def cluster(directory: Path) -> Iterator[Cluster]:
    """Runs a cluster in an empty directory."""
    with ExitStack() as stack:
        yield Cluster(directory, stack)
