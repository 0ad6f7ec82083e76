"""Demo of the tutorial's exercise: a registry, two kiosks and a gateway, as processes on this machine.

    python3 deploy/demo/run.py

starts all four, and then reads commands: `stop email-svc`, `start email-svc`, `kill email-svc` (which prevents its
deregistration), `status` and `quit`. Ctrl-C and the end of the input have the same effect as `quit`. The demo only ends
processes that it started. `email-svc` registers itself, and `photo-svc` is registered by `spine run`.

The registry's binary is `$SPINE_BIN`, or else the one in `target/release`, which is built if it doesn't exist. The
Python packages are installed in a separate virtual environment, with the versions in `requirements.txt`.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import shutil
import signal
import subprocess
import sys
import time
import urllib.parse
import urllib.request
import venv
from collections.abc import Callable
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
PACKAGE = ROOT / "client" / "python"
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target")

PORTS = {"registry": 8500, "its gRPC": 8502, "email-svc": 5001, "photo-svc": 5002, "gateway": 8080}

# Time limits in seconds for the start and the end of a program. Generous, for machines under load.
READY_WITHIN = 180.0
STOPPED_WITHIN = 20.0


# Oldest version of Python for `hms_spine`. An older one must still load this file and mesh.py, to report that.
PYTHON = (3, 15)


class Trouble(Exception):
    """Error that ends the demo. Its text is shown to the user."""


class Program:
    """One program of the demo: its command, and its process while it runs."""

    def __init__(self, name: str, command: list[str], url: str, ready: str, log: Path, reg_url: str) -> None:
        """Creates a program without starting it. `ready`: URL or path that returns 200 once it is ready."""
        self.name = name
        self.url = url
        self._command = command
        self._ready_url = urllib.parse.urljoin(url, ready)
        self._log = log
        # No bytecode beside the sources, so that the checkout doesn't change.
        self._environment = {**os.environ, "REG_URL": reg_url, "PYTHONDONTWRITEBYTECODE": "1"}
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Starts the program if it isn't running."""
        if self._is_running():
            return
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(
                self._command,
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                # Ctrl-C in the terminal must not reach the programs, because `demonstrate` ends them in order.
                start_new_session=True,
            )

    def wait(self) -> None:
        """Waits until the program is ready."""
        deadline = time.monotonic() + READY_WITHIN
        while not self._is_ready():
            if not self._is_running() or time.monotonic() > deadline:
                raise Trouble(f"{self.name} ended or is not ready in time: find the reason in {self._log}")
            time.sleep(0.05)

    def stop(self, how: int = signal.SIGTERM) -> None:
        """Sends the signal `how`, and waits for the end of the program. Kills it if that takes too long."""
        if self._process is None or not self._is_running():
            return
        self._process.send_signal(how)
        try:
            self._process.wait(STOPPED_WITHIN)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def told(self) -> str:
        """Returns the state of the program in one line."""
        if self._process is None:
            return f"{self.name} not started"
        if self._is_running():
            return f"{self.name} runs, pid {self._process.pid}, {self.url}"
        return f"{self.name} stopped"

    def _is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def _is_ready(self) -> bool:
        # The program runs on this machine, so proxy settings in the environment are ignored.
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(self._ready_url, timeout=2.0):
                return True
        except OSError:
            return False


def programs(ports: list[int], spine: Path, python: Path, logs: Path) -> list[Program]:
    """Creates the four programs, in the order in which they start."""
    http, grpc, email, photo, gateway = ports
    reg_url = f"http://127.0.0.1:{http}"
    registry = [str(spine), "dev", "--http-addr", f"127.0.0.1:{http}", "--grpc-addr", f"127.0.0.1:{grpc}"]

    def script(name: str, file: str, port: int, *arguments: str) -> Program:
        command = [str(python), str(HERE / file), *arguments, "--port", str(port)]
        return Program(name, command, f"http://127.0.0.1:{port}", "/health", logs / f"{name}.log", reg_url)

    run = [str(spine), "run", "photo-svc", "--addr", f"127.0.0.1:{grpc}", "--port", str(photo), "--http", "/health"]
    run += ["--", str(python), str(HERE / "photo.py"), "--port", str(photo)]
    # The gateway gets this kiosk only when its check has passed.
    passing = f"{reg_url}/v1/agent/health/service/name/photo-svc"

    return [
        Program("registry", registry, reg_url, "/readyz", logs / "registry.log", reg_url),
        script("email-svc", "kiosk.py", email, "email-svc"),
        Program("photo-svc", run, f"http://127.0.0.1:{photo}", passing, logs / "photo-svc.log", reg_url),
        script("gateway", "gateway.py", gateway),
    ]


def registry_binary() -> Path:
    """Returns the path of the registry's binary. Builds it if it doesn't exist."""
    if configured := os.environ.get("SPINE_BIN"):
        return Path(configured)
    binary = TARGET / "release" / "spine"
    if not binary.exists():
        print("building the registry: this takes some minutes, but only the first time", flush=True)
        must(["cargo", "build", "--release", "--bin", "spine"])
    return binary


def environment(directory: Path, *further: str) -> Path:
    """Returns the interpreter of a virtual environment with the pinned packages, `further` ones and `hms_spine`.

    Creates the environment at the first start, and again when its packages or the version of Python change.
    """
    content_hash = hashlib.sha256()
    for part in (HERE / "requirements.txt", PACKAGE / "pyproject.toml"):
        content_hash.update(part.read_bytes())
    content_hash.update(f"{PACKAGE} {sys.version} {further}".encode())
    hash_file = directory / "made-from"
    python = directory / "bin" / "python"
    if not hash_file.exists() or hash_file.read_text() != content_hash.hexdigest():
        print("installing the Python packages: later starts use them again", flush=True)
        shutil.rmtree(directory, ignore_errors=True)
        venv.create(directory, with_pip=True)
        pip = [str(python), "-m", "pip", "--quiet", "--disable-pip-version-check", "install", "--no-deps"]
        must([*pip, "--requirement", str(HERE / "requirements.txt"), *further])
        must([*pip, "--no-build-isolation", "--editable", str(PACKAGE)])
        hash_file.write_text(content_hash.hexdigest())
    return python


def must(command: list[str]) -> None:
    """Runs a command. Raises `Trouble` if it fails."""
    try:
        subprocess.run(command, cwd=ROOT, check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        raise Trouble(str(error)) from error


def obey(line: str, by_name: dict[str, Program]) -> None:
    """Carries out one command of the user, and prints the state of the programs that it concerns."""
    verb, _, name = line.strip().partition(" ")
    chosen = [by_name[name]] if name in by_name else []
    if verb == "status":
        chosen = list(by_name.values())
    elif chosen and verb == "start":
        chosen[0].start()
        chosen[0].wait()
    elif chosen and verb == "stop":
        chosen[0].stop()
    elif chosen and verb == "kill":
        chosen[0].stop(signal.SIGKILL)
    else:
        print(f"commands: start|stop|kill {'|'.join(by_name)}, status, quit", flush=True)
    for program in chosen:
        print(program.told(), flush=True)


def take_commands(all_programs: list[Program]) -> None:
    """Carries out commands until `quit` or the end of the input."""
    print("ready: start|stop|kill NAME, status, quit", flush=True)
    by_name = {program.name: program for program in all_programs}
    for line in sys.stdin:
        if line.strip() == "quit":
            break
        if line.strip():
            obey(line, by_name)


def demonstrate(all_programs: list[Program]) -> None:
    """Starts the programs, carries out commands until `quit` or the end of the input, and ends the programs."""
    registry, *others = all_programs
    gateway = others[-1]
    try:
        # The registry has to be ready first. The other programs can start at the same time.
        for group in ([registry], others):
            for program in group:
                program.start()
            for program in group:
                program.wait()
                print(program.told(), flush=True)
        print(f"watch:  {registry.url}/ui/", flush=True)
        print(f"try:    curl -X POST {gateway.url}/email/apply", flush=True)
        take_commands(all_programs)
    finally:
        # The registry ends last, so that the kiosks can deregister themselves.
        for program in reversed(all_programs):
            program.stop()


def with_resolver(ports: list[int], home: Path) -> None:
    """Runs the form of the demo in which the gateway finds the kiosks itself."""
    demonstrate(programs(ports, registry_binary(), environment(home / "python"), home / "logs"))


def main(form: Callable[[list[int], Path], None], description: str | None, ports: dict[str, int]) -> int:
    """Runs a form of the demo with the options of the command line. `ports` are its default ports by name."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    default = ",".join(map(str, ports.values()))
    parser.add_argument("--ports", default=default, help=f"{', '.join(ports)} [{default}]")
    home = TARGET / "demo"
    parser.add_argument("--home", type=Path, default=home, help=f"directory of Python environment and logs [{home}]")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    try:
        if sys.version_info < PYTHON:
            raise Trouble(f"Python {sys.version.split()[0]} is too old: use {PYTHON[0]}.{PYTHON[1]} or newer")
        numbers = options.ports.split(",")
        if len(numbers) != len(ports) or not all(number.isdecimal() for number in numbers):
            raise Trouble(f"--ports needs {len(ports)} numbers, such as {default}")
        (options.home / "logs").mkdir(parents=True, exist_ok=True)
        form([int(number) for number in numbers], options.home.resolve())
    except KeyboardInterrupt:
        pass
    except Trouble as trouble:
        print(f"demo: {trouble}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(with_resolver, __doc__, PORTS))
