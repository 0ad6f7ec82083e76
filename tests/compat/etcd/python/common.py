"""Parts that the checks of the Python libraries share. tests/tests/etcd_compat/program.rs describes their output."""

import os
import sys
import time
from collections.abc import Callable, Iterator
from importlib.metadata import version

from report import Report

#: Time limit in seconds for a call, or for an election.
TIMEOUT = 30
#: Host and port of each server. The first one leads, and the last one is never killed.
SERVERS = [(host, int(port)) for host, port in (endpoint.split(":") for endpoint in sys.argv[1:])]
CLIENT_URLS = sorted(f"http://{endpoint}" for endpoint in sys.argv[1:])
#: Number of keys that `write_through_failover` creates below `f/`.
FAILOVER_KEYS = 60

Check = Callable[[], None]


def run(library: str, before: list[Check], failover: Check, after: list[Check]) -> None:
    """Runs the checks, and ends the process. `failover` needs several servers."""
    print("version Python", library, version(library), flush=True)
    report = Report()
    for check in before + ([failover] if len(SERVERS) > 1 else []) + after:
        report.check(check.__name__, check)
    # The threads of the libraries would keep the process alive after a failed check.
    os._exit(1 if report.failed else 0)


def enable_auth() -> None:
    """Enables authentication. The user `app` with the password `secret` may use the keys below `app/`."""
    print("request auth", flush=True)
    input()


def write_through_failover(create: Callable[[str], object], errors: tuple[type[Exception], ...]) -> None:
    """Creates keys while the leader is killed. `create` is repeated after `errors`, so it must leave an existing key alone."""
    deadline = time.monotonic() + 2 * TIMEOUT
    for key in _keys_around_kill():
        while True:
            try:
                create(key)
                break
            except errors:
                if time.monotonic() > deadline:
                    raise


def _keys_around_kill() -> Iterator[str]:
    for at in range(FAILOVER_KEYS):
        if at == 20:
            print("request kill", flush=True)
        if at == 40:
            input()
        yield f"f/{at:02}"


def equal(got: object, expected: object) -> None:
    """Checks a value, and names the caller's line if it is wrong."""
    assert got == expected, f"line {sys._getframe(1).f_lineno}: got {got!r}, expected {expected!r}"
