"""Two versions of a gRPC service on the ports in the arguments, and their callers.

Each line of the input is a command, and gets a line of JSON: the number of calls by version or by error.
"""

import collections
import json
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import cache

import grpc


def serve(version, port):
    method = grpc.unary_unary_rpc_method_handler(lambda request, context: version.encode())
    server = grpc.server(ThreadPoolExecutor(2), [grpc.method_handlers_generic_handler("Test", {"Version": method})])
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    return server


@cache
def channel(target):
    return grpc.insecure_channel(target, [("grpc.enable_http_proxy", 0)])


def call(target):
    try:
        return channel(target).unary_unary("/Test/Version")(b"", timeout=30).decode()
    except grpc.RpcError as error:
        return f"{error.code().name}: {error.details()}"


def call_until(ended, target):
    answers = collections.Counter()
    while not ended.is_set():
        answers[call(target)] += 1
    return answers


def main():
    servers = [serve("v1", sys.argv[1]), serve("v2", sys.argv[2])]
    ended, load = threading.Event(), None
    try:
        for command, *arguments in map(str.split, sys.stdin):
            answers = {}
            if command == "call":
                answers = collections.Counter(call(arguments[0]) for _ in range(int(arguments[1])))
            elif command == "begin-load":
                load = ThreadPoolExecutor(1).submit(call_until, ended, arguments[0])
            elif command == "end-load":
                ended.set()
                answers = load.result()
            elif command == "stop-v1":
                servers[0].stop(grace=30).wait()
            print(json.dumps(answers), flush=True)
    finally:
        ended.set()


main()
