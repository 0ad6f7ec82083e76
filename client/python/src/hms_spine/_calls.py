"""Calls to a service by its name: the rules that the transports for httpx and requests share."""

from collections.abc import Callable, Iterable, Iterator
from types import TracebackType
from typing import NamedTuple
from urllib.parse import SplitResult, urljoin, urlsplit

from .exceptions import SpineError
from .service import Service, _Call, _Verdict

# Instances to which one request is offered.
_ATTEMPTS_MAX = 5

#: Statuses by which an instance, or a proxy in front of it, says that it can't serve.
FAILURE_STATUSES = (502, 503, 504)


def host_names(services: Iterable[str]) -> dict[str, str]:
    """Returns the names of services by their form in a URL. Raises `ValueError` for one that can't be a host."""
    names = [services] if isinstance(services, str) else list(services)
    for name in names:
        if not name or not name.isascii() or urlsplit(f"http://{name}/").hostname != name.lower():
            raise ValueError(f"{name!r} can't be the host of a URL: give the name alone, or use `Spine.resolver`")
    return {name.lower(): name for name in names}


class Errors(NamedTuple):
    """Meaning of the exceptions of an HTTP package."""

    #: True if the instance or the way to it is at fault.
    is_failure: Callable[[BaseException], bool]
    #: True if the request can't have arrived.
    is_unsent: Callable[[BaseException], bool]


class Attempt:
    """Context manager for sending a request to one instance. It swallows an error after which the next one is tried."""

    def __init__(self, service: Service, call: _Call, errors: Errors) -> None:
        """Wraps a call that has begun."""
        self._service = service
        self._call = call
        self._errors = errors
        self._verdict = _Verdict.NONE
        self._has_ended = False
        self.url = call.url
        #: True if the reader of the response calls `end`, instead of the end of the `with` block.
        self.awaits_body = False
        self.error: BaseException | None = None

    def answered(self, status: int) -> None:
        """Records the status of the response."""
        self._verdict = _Verdict.FAILURE if status in FAILURE_STATUSES else _Verdict.SUCCESS

    def by_name(self, location: str, asked: str) -> str:
        """Returns the target of a redirect with the service's name in place of the instance's URL.

        Otherwise it would count as another host, which gets no credentials, and is reached through the proxy.
        """
        service, instance = urlsplit(asked), urlsplit(self.url)
        try:
            target = urlsplit(urljoin(self.url + service.path, location))
            if _origin(target) != _origin(instance) or not f"{target.path}/".startswith(f"{instance.path}/"):
                return location
        except ValueError:
            return location
        path = target.path.removeprefix(instance.path)
        return target._replace(scheme=service.scheme, netloc=service.netloc, path=path).geturl()

    def end(self, error: BaseException | None = None) -> None:
        """Reports to the instance's breaker, the first time that it is called."""
        if not self._has_ended:
            self._has_ended = True
            self._service._end(self._call, self._verdict if error is None else self._judge(error))

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> bool:
        self.error = error
        if error is not None or not self.awaits_body:
            self.end(error)
        return error is not None and self._errors.is_unsent(error)

    def _judge(self, error: BaseException) -> _Verdict:
        # Other exceptions come from the caller's side, such as from the source of its body, or from its full pool.
        is_of_instance = not isinstance(error, Exception) or self._errors.is_failure(error)
        return self._service._judge(self._call, error) if is_of_instance else _Verdict.NONE


def _origin(url: SplitResult) -> tuple[str, str | None, int]:
    return url.scheme, url.hostname, url.port or (443 if url.scheme == "https" else 80)


def attempts(service: Service, scheme: str, errors: Errors) -> Iterator[Attempt]:
    """Yields an attempt for one instance after the other, and then raises the error of the last one."""
    tried: list[Attempt] = []
    prefix = "https://" if scheme == "https" else ""
    if service.instances() and not any(instance.url.startswith(prefix) for instance in service.instances()):
        raise SpineError(f"no instance of {service.name!r} has an https:// URL, so the request wasn't sent")
    while len(tried) < _ATTEMPTS_MAX:
        try:
            call = service._begin(None, prefix, {each.url for each in tried})
        except SpineError:
            if not tried:
                raise
            break
        tried.append(Attempt(service, call, errors))
        yield tried[-1]
    assert tried[-1].error is not None, "the caller returns after a response"
    raise tried[-1].error
