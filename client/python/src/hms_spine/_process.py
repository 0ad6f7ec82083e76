"""Values that each process has for itself, so that objects survive a fork.

uWSGI forks without Python's hooks, and gevent replaces locks and sockets only after the fork. So nothing here relies on
`os.register_at_fork`: a child makes its values when it first needs them.
"""

import os
from collections.abc import Callable


class PerProcess[T]:
    """Value that is made anew in each process. May be shared by threads."""

    def __init__(self, make: Callable[[], T]) -> None:
        """Creates no value yet. Two threads may both call `make`, so it must start nothing."""
        self._make = make
        self._values: dict[int, T] = {}
        # Never dropped, because their finalizers could act on the parent's connections and event loop.
        self._inherited: list[T | None] = []

    def get(self) -> T:
        """Returns the value of this process."""
        pid = os.getpid()
        if pid not in self._values:
            # A descendant may get the id of a process that has ended.
            self._inherited += [self._values.pop(other, None) for other in list(self._values) if other != pid]
            # No lock, because a thread of the parent could have held it at the fork.
            self._values.setdefault(pid, self._make())
        return self._values[pid]

    def peek(self) -> T | None:
        """Returns the value of this process, if it has made one."""
        return self._values.get(os.getpid())
