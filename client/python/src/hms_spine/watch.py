"""Blocking queries that follow a service. Pure: the caller sends them, and passes the current time."""

from . import split
from ._queries import Queries
from .instance import Instance
from .message import Answer
from .operations import health, instances_in, reachable


class Watch(Queries):
    """Progress of one resolver in following a service."""

    def __init__(self, name: str, datacenter: str | None = None) -> None:
        """Starts before the first query."""
        super().__init__(health(name, datacenter=datacenter))

    def answered(self, answer: Answer) -> list[Instance]:
        """Returns the instances in the response. Raises `SpineError` if it has another content: then call `failed`."""
        instances = reachable(instances_in(answer), answer)
        self.advance(answer)
        return instances


class SplitWatch(Queries):
    """Progress of one resolver in following the split of a service. Its subsets are read again after each response."""

    def __init__(self, name: str) -> None:
        """Starts before the first query."""
        super().__init__(split.request(name))
        self._name = name

    def answered(self, answer: Answer, subsets: Answer | None) -> split.Shares:
        """Returns the shares in the response. `subsets` is `None` if it has no split."""
        self.advance(answer)
        return split.shares_in(self._name, answer, subsets) if subsets else {}
