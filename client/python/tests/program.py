"""Python programs in processes of their own, which a test talks to by lines."""

import os
import subprocess
import sys
import textwrap
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import hms_spine

#: Folder from which the tested package is imported.
SOURCE = str(Path(hms_spine.__file__).parents[1])

_PRELUDE = "import asyncio, os, signal, sys, threading, time\nfrom hms_spine import *\nfrom hms_spine import aio\n"
_TIME_MAX = 60.0


class Program:
    """Running program."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def line(self) -> str:
        """Returns its next line; an empty one at its end."""
        assert self.process.stdout
        return self.process.stdout.readline().strip()

    def tell(self) -> None:
        """Lets its next `input()` return."""
        assert self.process.stdin
        print(file=self.process.stdin, flush=True)

    def rest(self) -> list[str]:
        """Waits for its end, and returns its remaining lines."""
        return self.process.communicate()[0].splitlines()


@contextmanager
def program(text: str, url: str) -> Iterator[Program]:
    """Runs a program for the registry at `url`. It is killed at the end of the block, or if it hangs."""
    environment = {**os.environ, "PYTHONPATH": SOURCE, "REG_URL": url}
    command = [sys.executable, "-B", "-u", "-W", "ignore", "-c", _PRELUDE + textwrap.dedent(text)]
    with subprocess.Popen(
        command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        watchdog = threading.Timer(_TIME_MAX, process.kill)
        watchdog.start()
        try:
            yield Program(process)
        finally:
            watchdog.cancel()
            process.kill()
