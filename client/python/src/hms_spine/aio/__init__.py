"""Client for asyncio: `Spine`, whose calls are awaited, its `Resolver` and its `Lock`.

Requests are built and responses are interpreted by the same code as in `hms_spine`. Only the I/O is separate. It uses
the event loop's sockets instead of threads in an executor, because a resolver always has a blocking query open: a
hundred services would need a hundred waiting threads, and cancelling a task couldn't end its thread.
"""

from .core import Spine
from .lock import Lock
from .resolver import Resolver

__all__ = ["Lock", "Resolver", "Spine"]
