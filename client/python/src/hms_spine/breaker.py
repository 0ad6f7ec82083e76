"""Circuit breaker of one instance. It stops the calls to an instance after several failures in a row.

```text
            `failures` in a row
    closed ----------------------> open: after each pause, one call is let through as a probe
      ^                             |
      +-----------------------------+  a probe succeeds, or the registry's check of the instance passes again
```

The first pause is 1 s, and each probe doubles it, up to `rest`. It stays at 1 s while no other instance can take the
calls. A pause starts with its probe, so one that hangs delays no other. Pure: the caller passes the current time.
"""

from dataclasses import dataclass

# Seconds of the first pause, unless the policy's longest is shorter.
_FIRST_PAUSE = 1.0


@dataclass(frozen=True)
class BreakerPolicy:
    """Number of failures after which an instance gets no more calls, and the longest pause between its probes."""

    #: Failed calls in a row that open the breaker.
    failures: int = 3
    #: Seconds up to which the pause doubles. After each pause, one call tests if the instance works again.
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
        # Start and length of the present pause, while the breaker is open.
        self._paused_at = self._pause = 0.0
        self._cancelled_at = float("-inf")
        #: Increases when the breaker opens or closes. The result of a call counts only in the period of its start.
        self.period = 0

    @property
    def is_closed(self) -> bool:
        """True if every call may start."""
        return self._failures < self._policy.failures

    def probe_at(self, all_open: bool) -> float:
        """Returns the time of an open breaker's next probe. `all_open`: no other instance can take the calls."""
        return self._paused_at + (min(self._pause, _FIRST_PAUSE) if all_open else self._pause)

    def probe(self, now: float, all_open: bool) -> None:
        """Records the start of a probe."""
        # A fault that all instances share must not keep the others out once the first one is back.
        self._start_pause(now, _FIRST_PAUSE if all_open else max(2 * self._pause, _FIRST_PAUSE))

    def succeeded(self, period: int) -> None:
        """Records a successful call."""
        if period == self.period:
            if not self.is_closed:
                self.period += 1
            self._failures = 0

    def failed(self, period: int, now: float) -> None:
        """Records a failed call."""
        if period == self.period and self.is_closed:
            self._failures += 1
            if not self.is_closed:
                self.period += 1
                self._start_pause(now, _FIRST_PAUSE)

    def abandoned(self, period: int) -> None:
        """Records a call that ended without a result. If it was a probe, another one may follow at once."""
        if period == self.period:
            self._pause = 0.0

    def cancelled(self, period: int, began: float, now: float) -> None:
        """Records a cancelled call. Those that ran together count once: one error cancels a whole group of tasks."""
        if began >= self._cancelled_at:
            self._cancelled_at = now
            self.failed(period, now)

    def _start_pause(self, now: float, seconds: float) -> None:
        self._paused_at, self._pause = now, min(seconds, self._policy.rest)
