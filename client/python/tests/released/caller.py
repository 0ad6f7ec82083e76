"""Calls a service several times: `python caller.py photo`. Its instances must be registered and answer `/health`.

The resolver caches the list of instances, so the calls continue while the registry is unavailable. After three failed
calls in a row, an instance gets no calls for a while.
"""

import sys
import urllib.request

from hms_spine import CircuitOpen, NotFound, Spine

name, calls = sys.argv[1], int(sys.argv[2]) if len(sys.argv) > 2 else 5

with Spine().resolver(name) as service:
    for _ in range(calls):
        try:
            with service.call() as url, urllib.request.urlopen(url + "/health", timeout=2) as response:
                print(url, response.status)
        except (CircuitOpen, NotFound) as error:
            print("not called:", error)
        except OSError as error:
            print("failed:", error)
