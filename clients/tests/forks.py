"""Forks at one moment in the life of a lease, and prints who believes in it: forks.py gevent|threads ADDRESS

The test relays the requests, and holds one answer back. It then sends a line, upon which this process forks.
"""

import sys

if sys.argv[1] == "gevent":
    from gevent import monkey

    monkey.patch_all()

import _thread
import os
import select
import time

from dynamo_elector import Elector, ElectorError

leases = []


def take():
    try:
        lease = Elector(sys.argv[2]).lock("k", wait=20, ttl=3)
        leases.append((lease, lease.stopping, lease.lost))
    except ElectorError:
        pass


def believes():
    return any(lease.remaining() or not stopping.is_set() or not lost.is_set() for lease, stopping, lost in leases)


_thread.start_new_thread(take, ())
select.select([0], [], [])
if child := os.fork():
    print("forked", flush=True)
    # A wait that blocks all greenlets, so that the child is the first to see the answer.
    (monkey.get_original("time", "sleep") if sys.argv[1] == "gevent" else time.sleep)(0.3)
    os.waitpid(child, 0)
    end = time.monotonic() + 20
    while not leases and time.monotonic() < end:
        time.sleep(0.01)
    print("parent", believes() and leases[0][0].fencing_token, flush=True)
else:
    has_believed = False
    for _ in range(100):
        has_believed |= believes()
        time.sleep(0.01)
    for lease, *_ in leases:
        lease.release()
    print("child", has_believed, flush=True)
    os._exit(0)
