"""Leads, and forks a lasting worker in the start of its sidecar: forks_in_start.py WAY FUNCTION FIRST_CALL

The start is held when FUNCTION has returned, from its call number FIRST_CALL on, until the process forks in that WAY.
"""

import sys

if sys.argv[1] == "gevent":
    from gevent import monkey

    monkey.patch_all()

import ctypes
import importlib
import itertools
import multiprocessing
import os
import queue
import signal
import threading
from concurrent.futures import ProcessPoolExecutor

import dynamo_elector

WAY, FUNCTION, FIRST_CALL = sys.argv[1:]
MAIN_THREAD = threading.get_ident()
libc = ctypes.PyDLL(None)
fork_requests = queue.Queue()
pools = []


def fork_worker(fork=os.fork):
    if not fork():
        while True:
            libc.pause()  # Under gevent, no copy of a greenlet runs and closes its descriptors.


def fork_on_main_thread():
    if WAY == "pool":
        pools.append(ProcessPoolExecutor(1, multiprocessing.get_context("fork")))
        pools[-1].submit(int).result()
    elif WAY == "signal":
        signal.raise_signal(signal.SIGUSR1)
    elif WAY == "without-hooks":
        fork_worker(libc.fork)
    else:
        fork_worker()


def does_client_delay_fork():
    """Whether the main thread has taken the request, and is in the client's fork hook."""
    if WAY == "gevent" or not fork_requests.empty():
        return False
    return sys._current_frames()[MAIN_THREAD].f_code.co_filename == dynamo_elector.__file__


def hold_start():
    if WAY == "inside":
        fork_worker()
        return

    has_forked = threading.Event()
    fork_requests.put(has_forked)
    while not has_forked.wait(0.01) and not does_client_delay_fork():
        pass


def hold_start_after(module, name):
    original = getattr(module, name)
    calls = itertools.count(1)

    def call_and_hold(*arguments, **options):
        result = original(*arguments, **options)
        if threading.get_ident() != MAIN_THREAD and next(calls) >= int(FIRST_CALL):
            hold_start()
        return result

    setattr(module, name, call_and_hold)


def work(term):
    print("leads", flush=True)
    term.stopping.wait()


module_name, function_name = FUNCTION.split(".")
hold_start_after(importlib.import_module(module_name), function_name)
signal.signal(signal.SIGUSR1, lambda *_: fork_worker())

dynamo_elector.Elector().lead("e", work, ttl=1)
while True:
    request = fork_requests.get()
    fork_on_main_thread()
    request.set()
