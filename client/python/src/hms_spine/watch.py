"""Blocking queries that follow a service. Pure: the caller sends them, and passes the current time."""

from . import split
from ._queries import WAIT as WAIT
from ._queries import Queries as Queries
from .instance import Instance
from .message import Answer
from .message import Request as Request
from .operations import health as health
from .operations import instances_in as instances_in


class Watch(Queries):
    """Progress of one resolver in following a service."""

    def __init__(self, name: str, datacenter: str | None = None) -> None:
        """Starts before the first query."""
        super().__init__(health(name, datacenter=datacenter))

    def answered(self, answer: Answer) -> list[Instance]:
        """Returns the instances in the response. Raises `SpineError` if it has another content: then call `failed`."""
        instances = instances_in(answer)
        self.advance(answer)
        return instances


class SplitWatch(Queries):
    """Progress of one resolver in following the split of a service."""

    def __init__(self, name: str) -> None:
        """Starts before the first query."""
        super().__init__(split.request(name))
        self._name = name

    def answered(self, answer: Answer) -> split.Shares:
        """Returns the shares in the response."""
        self.advance(answer)
        return split.shares_in(self._name, answer)
