"""Client of the Spine registry: registers services, and finds their instances.

`Spine` is the client, `aio.Spine` the same client for asyncio. `exceptions` contains the exceptions of both.

Modules without I/O, which both clients share:

- `operations`: the requests of each operation
- `secrets`: the requests for secrets
- `instance`: instances and registrations, and their JSON
- `balancer`: choice of the instance for the next call
- `breaker`: the circuit breaker of one instance
- `service`: the known instances of one service, with their circuit breakers
- `watch`: the blocking queries of a resolver, and the pauses between them
- `servers`: the order in which the registry's servers are asked
- `tls`: the certificates for `https` URLs
- `credential`: the token of the requests

Modules with I/O: `transport`, `resolver`, `serving` and `core`. They exist twice: here for threads, and under `aio`.
"""

from .breaker import BreakerPolicy
from .core import REG_URL, Spine
from .exceptions import CircuitOpen, Forbidden, NonePasses, NotFound, SpineError, Unavailable
from .instance import Check, Instance
from .resolver import Resolver

__all__ = [
    "REG_URL",
    "BreakerPolicy",
    "Check",
    "CircuitOpen",
    "Forbidden",
    "Instance",
    "NonePasses",
    "NotFound",
    "Resolver",
    "Spine",
    "SpineError",
    "Unavailable",
]
__version__ = "0.5.0"
