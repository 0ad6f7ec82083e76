"""Runs the functions of recipes.py. ../go/main.go does the same.

Arguments: SCENARIO SERVERS JOURNAL [CA_FILE TOKEN]. tests/tests/stubs/recipes.rs describes the scenarios.
"""

import collections
import itertools
import os
import sys
import threading
import time
import traceback
from pathlib import Path

import grpc
import recipes
from spine.v1 import catalog_pb2, common_pb2, kv_pb2
from spine.v1.kv_pb2_grpc import KVStub

NAME = "python"
scenario, servers, journal, *secure = sys.argv[1:]
quiet, end = threading.Event(), threading.Event()


class LostResponse(grpc.RpcError):
    def code(self):
        return grpc.StatusCode.UNAVAILABLE

    def details(self):
        return "the test has dropped the response"

    def trailing_metadata(self):
        return ()


class Lossy(grpc.UnaryUnaryClientInterceptor):
    """Drops the first two of every 20 responses of each method. A kill alone seldom hits that moment."""

    def __init__(self):
        self.counts = collections.defaultdict(itertools.count)

    def intercept_unary_unary(self, continuation, details, request):
        call = continuation(details, request)
        if call.exception() is None and next(self.counts[details.method]) % 20 < 2:
            raise LostResponse
        return call


def say(line):
    os.write(1, f"{line}\n".encode())


def note(line):
    with open(journal, "a") as file:
        file.write(f"{line}\n")


def start(function):
    def run():
        try:
            function()
        except BaseException:
            traceback.print_exc()
            os._exit(1)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def serve():
    service = catalog_pb2.Service(name=NAME, address="127.0.0.1", port=80)
    recipes.serve(channel, f"{NAME}-host", service, lambda: common_pb2.STATUS_PASSING, end)


def count():
    session = recipes.Session(channel)
    while not quiet.wait(0.01):
        recipes.increment(channel, session, b"counter")
        say("incremented")


def write():
    """Changes no key again later, so that each lost change stays visible."""
    session, kv = recipes.Session(channel), KVStub(channel)
    for number in itertools.count():
        key = f"data/{NAME}/{number}".encode()
        session.write(kv.Put, kv_pb2.PutRequest(key=key, value=b"%d" % number))
        if number % 3 == 0:
            session.write(kv.Delete, kv_pb2.DeleteRequest(range={"key": key}))
        if quiet.wait(0.01):
            return


def take_turns():
    while not quiet.is_set():
        with recipes.lock(channel, b"turns") as (fence, is_held):
            if is_held():
                note(f"enter {fence} {NAME}")
                time.sleep(0.05)
                note(f"leave {fence} {NAME}")


def hold():
    with recipes.lock(channel, f"deleted-{NAME}".encode()) as (_, is_held):
        recipes.repeat(KVStub(channel).Delete, kv_pb2.DeleteRequest(range={"prefix": f"deleted-{NAME}/".encode()}))
        while is_held():
            time.sleep(0.05)
    with recipes.lock(channel, NAME.encode()) as (_, is_held):
        first_end = time.monotonic() + 10
        while is_held():
            if time.monotonic() > first_end:
                say("holding")
            time.sleep(0.05)
        say("stopped")


def follow():
    for copy in recipes.follow(channel, b"data/"):
        say(f"following {len(copy)}")
        if b"data/quiet" in copy:
            quiet.set()
        if b"data/end" in copy:
            for key, value in copy.items():
                say(f"copy {key.decode()} {value.decode()}")
            end.set()
            return


tls = (Path(secure[0]).read_bytes(), secure[1]) if secure else ()
channel = grpc.intercept_channel(recipes.connect(f"ipv4:{servers}", *tls), Lossy())
lasting = [start(serve), start(follow)]
for worker in [start(work) for work in {"work": [count, write, take_turns], "hold": [hold]}[scenario]]:
    worker.join()
say("quiet")
for thread in lasting:
    thread.join()
