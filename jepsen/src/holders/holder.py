"""Programs of the workload `holders`. Each appends its actions to a file, in the format of `actions.rs`.

    holder.py FILE command SECONDS      acts until SECONDS after SIGTERM
    holder.py FILE lock NAME URL...     acts while it holds a lock of `hms_spine`
    holder.py FILE postgres HOST PORT   acts by committing rows, while that database takes them
"""

import math
import os
import signal
import sys
import time
import traceback

#: Seconds between two actions.
PAUSE = 0.1
#: Seconds before the next attempt to become the holder.
RETRY_PAUSE = 0.5
#: Microseconds of a term while holders take turns.
TURN = 1_000_000


def now() -> int:
    """Returns the machine's monotonic time in microseconds."""
    return time.monotonic_ns() // 1000


class Term:
    """Actions without a break."""

    def __init__(self, file: str, fence: int | str = "-") -> None:
        self._file = file
        self._fence = fence
        self.is_over = False
        self._first: int | None = None

    def act(self, at: int) -> None:
        self._first = self._first or at
        with open(self._file, "a") as file:
            file.write(f"{self._first} {at} {self._fence}\n")
        self.is_over = at - self._first >= TURN and os.path.exists(f"{self._file}.turns")


def command(file: str, stops_in: str) -> None:
    term, end = Term(file, os.environ.get("SPINE_FENCE", "-")), math.inf

    def stop(*_: object) -> None:
        nonlocal end
        end = min(end, time.monotonic() + float(stops_in))

    signal.signal(signal.SIGTERM, stop)
    while time.monotonic() < end and not term.is_over:
        term.act(now())
        time.sleep(PAUSE)


def lock(file: str, name: str, *urls: str) -> None:
    from hms_spine import Spine, SpineError

    spine = Spine(urls)
    while True:
        try:
            with spine.lock(name) as held:
                term = Term(file, held.fence)
                while not term.is_over:
                    # The time is taken before the check, so a stalled process can't appear to act late.
                    at = now()
                    held.check()
                    term.act(at)
                    time.sleep(PAUSE)
        except SpineError:
            traceback.print_exc(limit=0)
        time.sleep(RETRY_PAUSE)


def postgres(file: str, host: str, port: str) -> None:
    import psycopg2

    while True:
        try:
            connection = psycopg2.connect(host=host, port=port, user="postgres")
            connection.autocommit = True
            cursor, term = connection.cursor(), Term(file)
            while True:
                cursor.execute("SELECT pg_is_in_recovery()")
                if cursor.fetchone() == (False,):
                    break
                time.sleep(PAUSE)
            cursor.execute("CREATE TABLE IF NOT EXISTS actions (at bigint)")
            # A primary becomes a replica only by a restart, which ends this connection.
            while True:
                cursor.execute("INSERT INTO actions VALUES (%s)", [now()])
                term.act(now())
                time.sleep(PAUSE)
        except psycopg2.Error:
            time.sleep(PAUSE)


if __name__ == "__main__":
    _, actions, role, *arguments = sys.argv
    if role == "command":
        command(actions, *arguments)
    elif role == "lock":
        lock(actions, *arguments)
    else:
        postgres(actions, *arguments)
