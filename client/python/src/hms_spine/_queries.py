"""Blocking queries that follow a service or keys. Pure: the caller sends them, and passes the current time.

Each query contains the index of the last response. The registry responds as soon as it has a newer index. One query is
always open, so a change arrives without delay.
"""

import random

from .message import Answer, Request

#: Seconds for which the registry may delay its response. A server that fails silently is noticed up to this much later.
WAIT = 20.0

# Shortest time between two queries in seconds. It limits a watch of constant changes to 20 queries a second.
_QUERY_INTERVAL_MIN = 0.05

# Seconds to wait after a failure. The time doubles with each further failure, up to the maximum.
_RETRY_PAUSE_MIN = 0.1
_RETRY_PAUSE_MAX = 2.0

# Seconds between two queries if the responses have no index, which blocking queries need.
_POLL_INTERVAL = 5.0


class Queries:
    """Progress in repeating one request as a blocking query."""

    def __init__(self, request: Request) -> None:
        """Starts without an index, so that the first query is answered at once."""
        self._request = request
        self._index = 0
        self._queried_at = 0.0
        self._failures = 0

    def ask(self, now: float) -> Request:
        """Returns the next query. After a failure it doesn't block, so that a recovered registry is noticed at once."""
        self._queried_at = now
        return self._request.after(0 if self._failures else self._index, WAIT)

    def advance(self, answer: Answer) -> None:
        """Records a usable response."""
        # The new index may be lower: a registry that lost its data counts from the beginning again.
        self._index = answer.index
        self._failures = 0

    def failed(self) -> None:
        """Records that there was no response, or an unusable one."""
        self._failures += 1

    def pause(self, now: float) -> float:
        """Returns the seconds to wait before the next query."""
        if self._failures:
            # Half of the pause is random, so that clients which failed together don't retry at the same time.
            doublings = min(self._failures - 1, 10)
            pause = min(_RETRY_PAUSE_MIN * (1 << doublings), _RETRY_PAUSE_MAX)
            return pause * random.uniform(0.5, 1.0)
        if not self._index:
            return _POLL_INTERVAL
        return max(0.0, self._queried_at + _QUERY_INTERVAL_MIN - now)
