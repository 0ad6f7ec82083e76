"""Client of the Spine registry: registers services, finds their instances, and uses keys, locks and secrets.

`Spine` is the client, `aio.Spine` the same client for asyncio. `exceptions` contains the exceptions of both.

Modules without I/O, which both clients share:

- `operations`: the requests of each operation
- `secrets`: the requests for secrets
- `keys`: the requests for keys, and their watches
- `place`: the rules of locks
- `instance`: instances and registrations, and their JSON
- `balancer`: choice of the instance for the next call
- `breaker`: the circuit breaker of one instance
- `service`: the known instances of one service, with their circuit breakers
- `watch`, `_queries`: the blocking queries of resolvers and watches, and the pauses between them
- `_follow`: the steps of a resolver
- `_calls`: the rules of calls by a service's name, for the modules `httpx` and `requests`
- `servers`: the order in which the registry's servers are asked

Both also share the modules that read the environment and small files: `settings`, `context`, `tls`, `credential` and
`text_file`.

Modules with connections: `transport`, `resolver`, `serving`, `lock` and `core`. They exist twice: here for threads, and
under `aio`. They share `_pool` for kept connections, `_process` for forks, `_group` and `_sigterm` for the processes
of an instance, and `_log`.

The names that the README shows stay in the next release. All others may change.
"""

from .breaker import BreakerPolicy
from .core import REG_URL, Spine
from .exceptions import (
    CircuitOpen,
    Conflict,
    Forbidden,
    Hidden,
    LockBusy,
    LockLost,
    NonePasses,
    NotFound,
    SpineError,
    Unavailable,
)
from .instance import Check, Instance
from .keys import Entry
from .lock import Lock
from .resolver import Resolver

__all__ = [
    "REG_URL",
    "BreakerPolicy",
    "Check",
    "CircuitOpen",
    "Conflict",
    "Entry",
    "Forbidden",
    "Hidden",
    "Instance",
    "Lock",
    "LockBusy",
    "LockLost",
    "NonePasses",
    "NotFound",
    "Resolver",
    "Spine",
    "SpineError",
    "Unavailable",
]
__version__ = "0.8.0"
