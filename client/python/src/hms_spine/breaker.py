"""Circuit breaker of one instance. It stops the calls to an instance after several failures in a row.

```text
            `failures` in a row                 `rest` seconds
    closed ----------------------> open ----------------------> half open
      ^  ^                          ^                               |   |
      |  |                          +-------- the probe fails ------+   |
      |  +---------------------------------- the probe succeeds --------+
      +-- the registry's check of the instance passes again
```

A half-open breaker allows one call at a time: the probe. If a probe has no result after `rest` seconds, it counts as
lost, and the next call becomes the probe. Pure: the caller passes the current time.
"""

from dataclasses import dataclass


@dataclass(frozen=True)
class BreakerPolicy:
    """Number of failures after which an instance gets no more calls, and the length of that pause."""

    #: Failed calls in a row that open the breaker.
    failures: int = 3
    #: Seconds after which one call may test if the instance works again.
    rest: float = 30.0

    def __post_init__(self) -> None:
        """Rejects values out of range."""
        if self.failures < 1 or self.rest < 0:
            raise ValueError("a breaker opens after at least 1 failure and rests for at least 0 seconds")


#: Default policy of a resolver.
BREAKER = BreakerPolicy()


class Breaker:
    """Circuit breaker of one instance. Threads that share it need a lock."""

    def __init__(self, policy: BreakerPolicy) -> None:
        """Creates a closed breaker."""
        self._policy = policy
        self._failures = 0
        # Time from which a call may start as the probe; `None` if the breaker is closed. While a probe runs, the time
        # at which it counts as lost.
        self._probe_due: float | None = None
        self._probe_is_under_way = False
        # Increases with each change of state and each probe. The result of a call is ignored if the call started in an
        # earlier period.
        self._period = 0
        self._cancelled_at = float("-inf")

    @property
    def is_closed(self) -> bool:
        """True if every call may start."""
        return self._probe_due is None

    def awaits_probe(self, now: float) -> bool:
        """Returns true if one call may start as the probe, which tests if the instance works again."""
        return self._probe_due is not None and self._probe_due <= now

    def begin(self, now: float) -> int:
        """Starts a call that `is_closed` or `awaits_probe` allows.

        Returns the current period. The caller passes it on with the result of the call.
        """
        if not self.is_closed:
            self._start_period(now + self._policy.rest)
            self._probe_is_under_way = True
        return self._period

    def succeeded(self, period: int) -> None:
        """Records a successful call."""
        if period != self._period:
            return
        self._failures = 0
        if not self.is_closed:
            self._start_period(None)

    def failed(self, period: int, now: float) -> None:
        """Records a failed call."""
        if period != self._period:
            return
        self._failures += 1
        if not self.is_closed or self._failures >= self._policy.failures:
            self._start_period(now + self._policy.rest)

    def abandoned(self, period: int, now: float) -> None:
        """Records a call that ended without a result. If it was the probe, another call may be the probe at once."""
        if period == self._period and self._probe_is_under_way:
            self._start_period(now)

    def _cancelled(self, period: int, began: float, now: float) -> None:
        """Records a cancelled call. Those that ran together count once: one error cancels a whole group of tasks."""
        if began >= self._cancelled_at:
            self._cancelled_at = now
            self.failed(period, now)
        else:
            self.abandoned(period, now)

    def _start_period(self, probe_due: float | None) -> None:
        self._probe_due = probe_due
        self._failures = 0
        self._probe_is_under_way = False
        self._period += 1
