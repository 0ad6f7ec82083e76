"""Runs the README's recipes, as printed, while a seed replaces and kills their workers, and disturbs the cluster.

By default two recipes get some of the events. `SPINE_SEEDS=1,2` runs all recipes and events, with and without an agent.
With `-s`, each run prints its figures.
"""

import os
import random
import re
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import httpx
import pytest

from hms_spine import CircuitOpen, NotFound, Spine, SpineError
from hms_spine.httpx import Transport

from ..program import SOURCE
from ..test_calls import Echo
from ..wait import until
from .cluster import Cluster, cluster, free_port

README = (Path(__file__).parents[2] / "README.md").read_text(encoding="utf-8")
SEEDS = [int(seed) for seed in os.getenv("SPINE_SEEDS", "").split(",") if seed]

#: Name of a recipe's command, with further options.
RECIPES = ["gunicorn", "gunicorn --preload", "gunicorn --preload --worker-class gevent", "uvicorn", "uwsgi"]
WORKERS = 3
#: Seconds for which the last process may answer after its deregistration.
LEAVING = 1.0
#: Seconds in which each process repeats its registration.
REPEATED = 11.0


class Service:
    """A recipe's processes."""

    def __init__(self, recipe: str, directory: Path, variables: dict[str, str], port: int) -> None:
        self.url = f"http://127.0.0.1:{port}"
        text = README.replace("8001", str(port))
        for name, content in re.findall(r"```python\n# file: (\S+)\n(.*?)```", text, re.DOTALL):
            (directory / name).write_text(content)
        name, *options = recipe.split()
        arguments = shlex.split(re.findall(rf"^\$ {name} (.*)", text, re.MULTILINE)[0])
        command = [str(Path(sys.executable).with_name(name)), *arguments, *options]
        environment = {"PYTHONPATH": SOURCE, "PYTHONDONTWRITEBYTECODE": "1", "HOME": str(directory), **variables}
        with (directory / "log").open("ab") as log:
            self.master = subprocess.Popen(
                command,
                env={**environment, "TMPDIR": str(directory)},
                cwd=directory,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def workers(self) -> list[int]:
        """Returns the children of the master, apart from the helper of `multiprocessing`."""
        found = []
        for task in Path(f"/proc/{self.master.pid}/task").iterdir():
            with suppress(OSError):
                for pid in (task / "children").read_text().split():
                    line = Path(f"/proc/{pid}/cmdline").read_bytes()
                    found += [int(pid)] if line and b"resource_tracker" not in line else []
        return sorted(found)

    def answers(self, path: str = "/health", timeout: float = 0.5) -> bool:
        with suppress(httpx.TransportError), httpx.Client(verify=False, trust_env=False) as client:
            return client.get(self.url + path, timeout=timeout).status_code == 200
        return False

    def await_workers(self, without: list[int]) -> None:
        until(lambda: len(self.workers()) == WORKERS and not set(self.workers()) & set(without) and self.answers())

    def largest(self, kind: str) -> int:
        """Returns the greatest number of threads (`task`) or files (`fd`) of one process."""
        return max(len(os.listdir(f"/proc/{pid}/{kind}")) for pid in [self.master.pid, *self.workers()])

    def kill(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.master.pid, signal.SIGKILL)
        self.master.wait()


@contextmanager
def repeating(step: Callable[[], None]) -> Iterator[None]:
    """Repeats a function in a thread while a block runs."""
    has_ended = threading.Event()

    def run() -> None:
        while not has_ended.wait(0.02):
            step()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        has_ended.set()
        thread.join()


class Run:
    """One recipe under the events of a seed."""

    def __init__(self, servers: Cluster, service: Service, spine: Spine, seed: int) -> None:
        self.servers, self.service, self.spine, self.random = servers, service, spine, random.Random(seed)
        self.event = "start"
        #: Longest time for which the instance has answered and was missing, by event.
        self.missing: dict[str, float] = {}
        self._missing_since: float | None = None

    def is_missing(self) -> bool:
        """True if the catalog has no healthy instance."""
        try:
            with self.spine.resolver("identity") as identity:
                return not any(instance.passing for instance in identity.instances())
        except SpineError:
            return False

    def observe(self) -> None:
        if not (self.is_missing() and self.service.answers()):
            self._missing_since = None
            return
        self._missing_since = self._missing_since or time.monotonic()
        self.missing[self.event] = max(self.missing.get(self.event, 0), time.monotonic() - self._missing_since)

    def reload(self) -> None:
        old = self.service.workers()
        self.service.master.send_signal(signal.SIGHUP)
        self.service.await_workers(without=old)

    def recycle_worker(self, by: signal.Signals = signal.SIGTERM) -> None:
        chosen = self.random.choice(self.service.workers())
        os.kill(chosen, by)
        self.service.await_workers(without=[chosen])

    def kill_worker(self) -> None:
        self.recycle_worker(signal.SIGKILL)

    def drain(self) -> None:
        self.spine.register("identity", self.service.url, weight=0)
        with self.spine.resolver("identity") as identity:
            until(lambda: [instance.weight for instance in identity.instances()] == [0])
            weights: set[int] = set()
            with repeating(lambda: weights.update(instance.weight for instance in identity.instances())):
                self.recycle_worker()
                self.watch(REPEATED)
        assert weights == {0}
        self.spine.register("identity", self.service.url)

    def restart_agent(self) -> None:
        self.servers.restart_agent()

    def hang_server(self) -> None:
        server = self.random.choice(self.servers.servers).process
        server.send_signal(signal.SIGSTOP)
        try:
            self.watch(REPEATED)
        finally:
            server.send_signal(signal.SIGCONT)

    def watch(self, seconds: float) -> None:
        """Calls the service for some time. Each call makes a worker call another service."""
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            assert self.service.answers("/login", timeout=30), f"a worker hangs or fails during {self.event}"
            threading.Event().wait(0.05)


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Cluster with the service `users`, which the recipes call."""
    with cluster(tmp_path_factory.mktemp("cluster")) as running, Echo() as users:
        running.client("users", at_agent=True).register("users", users.url, check=False)
        yield running


CASES = [(recipe, at_agent, seed) for seed in SEEDS for recipe in RECIPES for at_agent in (True, False)]
EVENTS = ["reload", "recycle_worker", "kill_worker", "restart_agent"]
SLOW_EVENTS = ["drain", "hang_server"]


@pytest.mark.parametrize(("recipe", "at_agent", "seed"), CASES or [(RECIPES[1], False, 1), ("uvicorn", True, 1)])
def test_a_recipe_is_listed_exactly_while_it_serves(
    servers: Cluster, tmp_path: Path, recipe: str, at_agent: bool, seed: int
) -> None:
    variables, port = servers.variables("identity", at_agent=at_agent), free_port()
    with ExitStack() as stack:
        run = Run(
            servers, Service(recipe, tmp_path, variables, port), servers.client("identity", at_agent=at_agent), seed
        )
        stack.callback(run.spine.deregister, "identity")
        stack.callback(lambda: run.service.kill())
        run.service.await_workers(without=[])
        until(lambda: not run.is_missing())
        run.watch(1)
        before = [run.service.largest(kind) for kind in ("task", "fd")]

        events = EVENTS + SLOW_EVENTS if SEEDS else EVENTS
        with repeating(run.observe):
            for event in run.random.sample(events, len(events)):
                run.event = event
                getattr(run, event)()
                run.watch(2)
        threads, files = (run.service.largest(kind) for kind in ("task", "fd"))
        # A process may have reached a further server, or be in a request.
        assert threads <= before[0] + 2 and files <= before[1] + 6

        stopped = time.monotonic()
        run.service.master.terminate()
        until(run.is_missing)
        stopped = time.monotonic() - stopped
        run.service.master.wait(30)
        assert run.spine.resolver("identity").instances() == (), "it has deregistered, and not only failed its check"

        killed = 0.0
        if SEEDS:
            run.service = Service(recipe, tmp_path, variables, port)
            until(lambda: run.service.answers() and not run.is_missing())
            run.service.kill()
            killed = time.monotonic()
            until(run.is_missing)
            killed = time.monotonic() - killed
            assert stopped < 1 and killed < 20
    missing = {event: round(seconds, 1) for event, seconds in run.missing.items()}
    print(f"\n{recipe}, agent={at_agent}: missing {missing}, left after {stopped:.2f} s, killed after {killed:.0f} s")
    assert all(seconds < LEAVING for seconds in run.missing.values()), missing


# uWSGI's workers stop accepting before they call any hook, so a few calls fail there.
@pytest.mark.parametrize("recipe", [it for it in RECIPES if it != "uwsgi"] if SEEDS else ["uvicorn"])
def test_a_rolling_restart_fails_no_call(servers: Cluster, tmp_path: Path, recipe: str) -> None:
    variables, spine = servers.variables("identity", at_agent=True), servers.client("identity", at_agent=True)
    outcomes: list[object] = []
    with ExitStack() as stack:
        stack.callback(spine.deregister, "identity")
        client = stack.enter_context(httpx.Client(transport=Transport(spine, ["identity"]), timeout=30))
        identity = stack.enter_context(spine.resolver("identity"))

        def start(port: int) -> Service:
            (tmp_path / str(port)).mkdir(exist_ok=True)
            service = Service(recipe, tmp_path / str(port), variables, port)
            stack.callback(service.kill)
            until(lambda: service.answers() and service.url in [instance.url for instance in identity.instances()])
            return service

        def call() -> None:
            try:
                outcomes.append(client.get("http://identity/login").status_code)
            except (httpx.TransportError, NotFound, CircuitOpen) as error:
                outcomes.append(error)

        services = {port: start(port) for port in (free_port(), free_port(), free_port())}
        with repeating(call), repeating(call):
            for port, service in services.items():
                service.master.terminate()
                service.master.wait(30)
                start(port)
    failed = [outcome for outcome in outcomes if outcome != 200]
    print(f"\n{recipe}: {len(failed)} of {len(outcomes)} calls failed")
    assert outcomes and failed == []


if SEEDS:

    def test_the_recipe_for_celery_follows_a_service_in_forked_workers(servers: Cluster, tmp_path: Path) -> None:
        queue = {"CELERY_BROKER_URL": "sqla+sqlite:///queue", "CELERY_RESULT_BACKEND": "db+sqlite:///results"}
        variables = {**servers.variables("identity", at_agent=False), **queue}
        # Celery's own pool can hang when an idle worker is killed, so the workers are replaced in order.
        worker = Service("celery --max-tasks-per-child 2", tmp_path, variables, free_port())
        greet = [sys.executable, "-B", "-c", "import tasks; [tasks.greet.delay().get(30) for _ in range(12)]"]
        try:
            until(lambda: len(worker.workers()) == WORKERS)
            first = worker.workers()
            subprocess.run(greet, env={**variables, "PYTHONPATH": SOURCE}, cwd=tmp_path, check=True, timeout=120)
            assert worker.workers() != first
        finally:
            worker.kill()
