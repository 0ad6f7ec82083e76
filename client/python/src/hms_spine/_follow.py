"""Steps that keep a `Service` up to date, without I/O. Both resolvers take them, in a thread or in a task."""

import time
from collections.abc import Sequence
from dataclasses import replace

from . import split
from ._log import TroubleLog
from .exceptions import Unavailable, trouble_of
from .instance import Instance
from .message import Answer, Request
from .service import Service
from .watch import Watch

# Seconds for which the first lookup of a process waits for a new list, if the resolver has an older one.
_REFRESH_TIME_MAX = 2.0


def first_wait(service: Service, timeout: float | None) -> float | None:
    """Returns the seconds for which a lookup with this timeout waits for the first response; `None`: without limit."""
    return min(_REFRESH_TIME_MAX, timeout or _REFRESH_TIME_MAX) if service._has_list else timeout


class Following:
    """Progress of one process in following the instances of a service."""

    def __init__(self, service: Service, datacenter: str | None) -> None:
        """Starts before the first query."""
        self._service = service
        self._datacenter = datacenter
        self._watch = Watch(service.name, datacenter)
        self._log = TroubleLog(f"follow the instances of {service.name!r}")

    def ask(self) -> Request:
        """Returns the next query. A stale list is better than none, but may be older than the known one."""
        return replace(self._watch.ask(time.monotonic()), may_be_stale=not self._service._has_list)

    def decode(self, answer: Answer) -> Sequence[Instance]:
        """Returns the instances in the response to `ask`."""
        return self._watch.answered(answer)

    def needs_split(self, instances: Sequence[Instance]) -> bool:
        """True if the split should be known before these instances are used."""
        return not self._datacenter and split.could_matter(instances)

    def learn(self, answer: Answer, instances: Sequence[Instance]) -> None:
        """Makes the service use these instances."""
        self._service.learn(instances, answer.visibility, answer.link_age)
        if answer.is_stale:
            self.failed(Unavailable("no server has a leader, so the instances are those that one of them knows"))
        else:
            self._log.succeeded()

    def failed(self, error: Exception) -> None:
        """Records any exception, also an unexpected one: `trouble` reports it, and the query is repeated."""
        self._watch.failed()
        self._service.lost(trouble_of(error))
        self._log.failed(error)

    def pause(self) -> float:
        """Returns the seconds to wait before the next query."""
        return self._watch.pause(time.monotonic())
