"""Exceptions of `Spine`, one for each thing that the caller can do.

- `NotFound`: no instance is registered under the name. Check the name.
- `CircuitOpen`: no instance can be called at present. Wait, or continue without the service. A resolver raises the
  subclass `NonePasses` if the reason is failed checks, not failed calls.
- `Unavailable`: no registry server could answer. Repeat the call.
- `Forbidden`: the token is missing, no longer valid, or lacks the right that the text names. Get another one.
- `Hidden`: nothing was found, because the token may not read it. Both a `NotFound` and a `Forbidden`.
- `Conflict`: a key doesn't have the expected index. Read it again.
- `LockBusy`: another client still holds the lock after the timeout. `LockLost`: another one may hold it now. Stop.
- Any other `SpineError`: the registry refused the request, or its response is invalid. The text contains the reason.
"""


class SpineError(Exception):
    """Base class of all exceptions about the registry and its services."""


class NotFound(SpineError):
    """No instance is registered under the name, or none with the requested version."""


class CircuitOpen(SpineError):
    """The service has instances, but none can be called at present.

    From `Spine.lookup`: no instance passes its checks. From a resolver: calls to each instance that passes have failed.
    """

    def __init__(self, name: str, failures: int, threshold: int) -> None:
        """Creates the exception. `failures`: failures in a row, out of the `threshold` that opens the circuit."""
        super().__init__(f"{name!r} temporarily unavailable ({failures}/{threshold} failures)")
        self.name = name
        self.failures = failures
        self.threshold = threshold

    def __reduce__(self) -> tuple[type[CircuitOpen], tuple[str, int, int]]:
        """Supports pickling, so that worker pools can pass the exception on."""
        return (type(self), (self.name, self.failures, self.threshold))


class NonePasses(CircuitOpen):
    """The service has instances, and none passes its checks.

    Raised only by a resolver. The registry reports the failed checks, so no call has to fail first.
    """


class Forbidden(SpineError):
    """The registry refused the request because of the token, or because there is none.

    The refused request wrote nothing. `deregister` sends several, and its text names those that were applied.
    """


class Hidden(NotFound, Forbidden):
    """Nothing was found, and the registry has left out what the token may not read."""


class Conflict(SpineError):
    """A key doesn't have the index that a compare-and-set expects. Nothing was written."""


class LockBusy(SpineError):
    """Another client still holds the lock at the end of the timeout."""


class LockLost(SpineError):
    """The lock is no longer held, so another client may hold it."""


class Unavailable(SpineError):
    """No registry server answered, or none could decide. A write may or may not have been applied.

    Repeat the call. After a write with `expected`, read first: the write may have changed the index.
    """


def trouble_of(error: Exception) -> SpineError:
    """Returns the error itself if it is a `SpineError`, else a `SpineError` whose cause it is."""
    if isinstance(error, SpineError):
        return error
    trouble = SpineError(f"{type(error).__name__}: {error}")
    trouble.__cause__ = error
    return trouble
