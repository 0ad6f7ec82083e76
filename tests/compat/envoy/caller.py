"""Calls the service `api` all the time, by a resolver and by lookups. The arguments are the URLs of the servers.

For each line of its input it prints the answers since the last one, as JSON.
"""

import json
import queue
import sys
import threading
import time
import urllib.request
from collections import Counter

from hms_spine import Spine

OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
SAMPLE = 100

spine = Spine(sys.argv[1:])
answers = queue.SimpleQueue()


def name_at(url):
    with OPENER.open(url, timeout=30) as response:
        return json.load(response)["name"]


def by_resolver():
    with resolver.call() as url:
        return name_at(url)


def repeat(call, pause):
    while True:
        try:
            answers.put(call())
        except Exception as error:
            print(f"{call.__name__}: {error!r}", file=sys.stderr)
            answers.put("failed")
        time.sleep(pause)


def by_lookup():
    return name_at(spine.lookup("api"))


with spine.resolver("api") as resolver:
    for arguments in (by_resolver, 0.005), (by_lookup, 0.05):
        threading.Thread(target=repeat, args=arguments, daemon=True).start()
    for _ in sys.stdin:
        print(json.dumps(Counter(answers.get() for _ in range(max(SAMPLE, answers.qsize())))), flush=True)
