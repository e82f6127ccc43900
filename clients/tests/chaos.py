"""Kills, freezes, forks and restarts clients and sidecars, and stalls the table: chaos.py SECONDS [SEED]

Two shared sidecars have a client of each kind: threads, asyncio and Node. Three more clients have their own.
By the clients' own journal, a lease lasts from its first step until its work ends, or else for all the time that the
client believed to have left. With an own sidecar it also ends with the client. No two of one name may overlap.
"""

import collections
import itertools
import os
import random
import signal
import sys
import time

from fleet import ROOT, Fleet

#: Work counts as done in each period of this length in which a client has acted.
PERIOD = 0.5
WORKERS = ["worker.py", "async_worker.py", "worker.mjs"]


class Chaos:
    def __init__(self, fleet, rng):
        self.fleet, self.rng = fleet, rng
        self.sidecars = {replica: fleet.sidecar(replica) for replica in "ab"}
        self.clients = {client: self.start_client(*client) for client in itertools.product(["a", "b", "own"], WORKERS)}
        #: The killed processes that had an own sidecar.
        self.released_at_death = set()

    def start_client(self, replica, worker):
        program = ["env", "PYTHONPATH=.", sys.executable] if worker.endswith(".py") else ["node"]
        address = ["unix:elector.sock"] * (replica != "own")
        return self.fleet.start(replica, *program, ROOT / "clients/tests" / worker, *address, output="../journal")

    def journal(self):
        lines = [line.split() for line in (self.fleet.path / "journal").read_text().split("\n")[:-1]]
        return [
            (name, int(token), int(pid), kind, float(at), float(left)) for name, token, pid, kind, at, left in lines
        ]

    def victim(self):
        """Mostly the leader, because a fault of a follower shows little."""
        leader = next((pid for name, _, pid, *_ in reversed(self.journal()) if name == "billing"), None)
        leaders = [client for client, process in self.clients.items() if process.pid == leader]
        return self.rng.choice(leaders if leaders and self.rng.random() < 0.7 else sorted(self.clients))

    def freeze(self, pids, seconds):
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        time.sleep(seconds)
        for pid in pids:
            os.kill(pid, signal.SIGCONT)

    def fault(self, kind):
        (replica, _), seconds = (client := self.victim()), self.rng.uniform(0.5, 5)
        pid = self.clients[client].pid
        sidecars = self.fleet.own_sidecars(of=pid) if replica == "own" else [self.sidecars[replica].pid]
        if kind == "client killed":
            self.released_at_death.update([pid] * (replica == "own"))
            self.fleet.kill(self.clients[client])
            time.sleep(seconds)
            self.clients[client] = self.start_client(*client)
        elif kind == "client frozen":
            self.freeze([pid], seconds)
        elif kind == "client forked":
            for replica in ["a", "b", "own"]:
                self.clients[replica, "worker.py"].send_signal(signal.SIGUSR1)
        elif kind == "sidecar frozen":
            self.freeze(sidecars, seconds)
        elif kind == "table stalled":
            with self.fleet.stalled_table():
                time.sleep(seconds)
        elif replica == "own":
            for sidecar in sidecars:
                os.kill(sidecar, signal.SIGKILL)
        else:
            signals = {"sidecar killed": [9], "sidecar restarted": [15], "sidecar stopped twice": [15, 2]}[kind]
            for number in signals:
                self.sidecars[replica].send_signal(number)
            code = self.sidecars[replica].wait(20)
            assert code == 0 or signals != [15], code
            self.sidecars[replica] = self.fleet.sidecar(replica)


def check_exclusion(journal, released_at_death):
    """Returns the number of leases of each name."""
    begins, believes, ends = {}, collections.defaultdict(float), {}
    for name, token, pid, kind, at, left in journal:
        lease = (name, token, pid)
        if kind == "act":
            begins.setdefault(lease, at)
            believes[lease] = max(believes[lease], at if pid in released_at_death else at + left)
        else:
            ends[lease] = at
    for earlier, later in itertools.pairwise(sorted(begins)):
        if earlier[0] == later[0]:
            until = min(believes[earlier], ends.get(earlier, believes[earlier]))
            assert earlier[1] < later[1], f"two processes have one fencing token: {earlier}, {later}"
            assert until <= begins[later], f"{later} began {until - begins[later]} s before the end of {earlier}"
    return collections.Counter(name for name, *_ in begins)


def main(seconds, seed=1):
    kinds = ["client killed", "sidecar killed", "client forked", "table stalled", "client frozen", "sidecar frozen"]
    kinds += ["sidecar restarted", "sidecar stopped twice"]
    with Fleet() as fleet:
        chaos, calm, faults = Chaos(fleet, random.Random(seed)), set(), 0
        time.sleep(5)
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            chaos.fault(kinds[faults % len(kinds)])
            faults += 1
            # The recovery from a fault counts as time outside of the faults.
            begin = time.monotonic()
            time.sleep(chaos.rng.uniform(8, 16))
            calm.update(range(int(begin / PERIOD) + 1, int(time.monotonic() / PERIOD)))
        assert all(process.poll() is None for process in [*chaos.clients.values(), *chaos.sidecars.values()])
        journal = chaos.journal()
        leases = check_exclusion(journal, chaos.released_at_death)
        print(f"{faults} faults; no overlap, and tokens rise, in these leases: {dict(leases)}")
        for wanted in ["billing", "customer/7", "export"]:
            worked = {
                int(at / PERIOD) for name, _, _, kind, at, _ in journal if name.startswith(wanted) and kind == "act"
            }
            share = len(worked & calm) / len(calm)
            print(f"{wanted}: work in {share:.1%} of the time outside of the faults")
            assert share >= 0.8
        assert leases["billing"] > 1, "no fault has hit the leader"


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
