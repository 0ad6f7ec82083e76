"""Caller of the workload `truth`: looks services up with the resolvers of `hms_spine`, at the agent of its host.

`caller.py PORT` answers each datagram `SERVICE TAG` with one address a line, or with an error. The tag may be empty.
"""

import functools
import socket
import sys
from urllib.parse import urlsplit

from hms_spine import Spine, SpineError
from hms_spine.resolver import Resolver

#: Lookups for each instance, by which the caller finds all that get calls.
DRAWS = 50


def urls(resolver: Resolver, tag: str) -> set[str]:
    healthy = [each for each in resolver.instances() if each.passing and (not tag or tag in each.tags)]
    # Only a split between versions can keep a healthy instance from getting calls.
    if tag or len({each.version for each in healthy}) < 2:
        return {each.url for each in healthy}
    return {resolver.lookup() for _ in range(DRAWS * len(healthy))}


def serve(port: int) -> None:
    resolver_of = functools.cache(Spine("http://127.0.0.1:8500").resolver)
    with socket.socket(type=socket.SOCK_DGRAM) as listener:
        listener.bind(("127.0.0.1", port))
        while True:
            question, sender = listener.recvfrom(256)
            service, tag = question.decode().split(" ")
            try:
                answer = "\n".join(str(urlsplit(url).hostname) for url in urls(resolver_of(service), tag))
            except SpineError as error:
                answer = repr(error)
            listener.sendto(answer.encode(), sender)


if __name__ == "__main__":
    serve(int(sys.argv[1]))
