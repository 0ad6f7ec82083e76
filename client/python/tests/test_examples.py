"""Tests of the examples, which run as separate processes."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from .registry import Registry
from .wait import until

PACKAGE = Path(__file__).parents[1]

pytestmark = pytest.mark.parametrize("folder", ["examples", "tests/released"])


def start(registry: Registry, *command: str) -> subprocess.Popen[str]:
    source = str(PACKAGE / "src")
    environment = {**os.environ, "PYTHONPATH": source, "PYTHONDONTWRITEBYTECODE": "1", "REG_URL": registry.url}
    program = [sys.executable, str(PACKAGE / command[0]), *command[1:]]
    pipe = subprocess.PIPE
    return subprocess.Popen(program, env=environment, text=True, stdin=pipe, stdout=pipe)


def test_a_kiosk_is_called_while_it_runs(registry: Registry, folder: str) -> None:
    with start(registry, f"{folder}/kiosk.py", "photo") as kiosk:
        assert kiosk.stdout
        url = kiosk.stdout.readline().split()[-1]
        output, _ = start(registry, f"{folder}/caller.py", "photo", "3").communicate(timeout=30)
        assert output == f"{url} 200\n" * 3
        kiosk.communicate("", timeout=30)
    assert kiosk.returncode == 0
    until(lambda: not registry.services)
    output, _ = start(registry, f"{folder}/caller.py", "photo", "1").communicate(timeout=30)
    assert output == "not called: no instance of 'photo' is registered\n"


def test_three_failed_calls_and_it_is_left_alone(registry: Registry, folder: str) -> None:
    """An instance gets no more calls after three failures in a row."""
    # No program listens on port 9 of the loopback interface.
    registry.services["n1", "photo"] = {"Name": "photo", "ID": "photo", "Address": "127.0.0.1", "Port": 9}
    output, _ = start(registry, f"{folder}/caller.py", "photo", "4").communicate(timeout=30)
    *first_lines, last_line = output.splitlines()
    assert [line.partition(":")[0] for line in first_lines] == ["failed"] * 3
    assert last_line == "not called: 'photo' temporarily unavailable (3/3 failures)"
