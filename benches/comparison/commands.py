"""Measures what users of the command line wait for: commands.py PROGRAM [CASE…]

deadline  how long 100 commands act after their guards' deadline, also among 2,000 other processes
memory    what each of 100 commands needs beside itself, and how soon they are dead after SIGKILL for `run`
restart   from the crash of a leader that is restarted at once until the next one works, beside etcd
short     processor time and requests of one `lock` and one `status` over TLS, beside `etcdctl lock`
handoff   from SIGTERM for the leader until the next one works

It needs Linux, bash, openssl, etcd and ministack: see locks.py. TRIALS sets the number of samples, 20 by default.
"""

import asyncio
import ctypes
import math
import os
import random
import re
import select
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from locks import free_port, start

TRIALS = int(os.environ.get("TRIALS", 20))
SHARDS = 100
LIBC = ctypes.CDLL(None, use_errno=True)
SYS_PIDFD_OPEN = 434  # on x86-64 and arm64
# Notes the time each 20 ms, without a further process. So does a daemon in another session.
ACT = "exec 9<> <(:); while :; do echo $EPOCHREALTIME >> acts; read -t 0.02 -u 9; done"
ACTING = ["bash", "-c", 'setsid bash -c "$0" & eval "$0"', ACT]
STARTING = ["bash", "-c", "echo $EPOCHREALTIME >> starts; exec sleep 100"]


def wait_until(condition: Callable[[], object]) -> None:
    end = time.monotonic() + 60
    while not condition():
        if time.monotonic() > end:
            sys.exit("a process has not done its part within a minute")
        time.sleep(0.005)


def times(file: Path) -> list[float]:
    return [float(line) for line in file.read_text().split("\n")[:-1]] if file.exists() else []


def children(pid: int) -> list[int]:
    return [int(child) for file in Path(f"/proc/{pid}/task").glob("*/children") for child in file.read_text().split()]


def descendants(pid: int) -> list[int]:
    return [below for child in children(pid) for below in [child, *descendants(child)]]


def pidfd_open(pid: int) -> int:
    """Not `os.pidfd_open`, which a Python lacks if it was built with the headers of an old kernel."""
    handle: int = LIBC.syscall(SYS_PIDFD_OPEN, pid, 0)
    if handle < 0:
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error))
    return handle


def outlive(pids: list[int], end: Callable[[], object]) -> float:
    """Calls `end`, and returns the seconds until all of these processes are dead."""
    handles, began = [pidfd_open(pid) for pid in pids], time.monotonic()
    end()
    for handle in handles:
        poll = select.poll()
        poll.register(handle)
        poll.poll()
        os.close(handle)
    return time.monotonic() - began


def summary(what: str, seconds: list[float]) -> None:
    ranks = (math.ceil(len(seconds) * share) - 1 for share in (0.5, 0.95, 1))
    p50, p95, most = (sorted(seconds)[rank] * 1000 for rank in ranks)
    print(f"| {what} | {p50:,.1f} ms | {p95:,.1f} ms | {most:,.1f} ms |", flush=True)


def folder_in(stack: ExitStack, parent: str | None = None) -> Path:
    # The guard of a killed `run` may still be releasing its lease there.
    return Path(stack.enter_context(tempfile.TemporaryDirectory(dir=parent, ignore_cleanup_errors=True)))


def member(stack: ExitStack, program: str, command: list[str], processes: int) -> tuple[subprocess.Popen[bytes], Path]:
    """Returns when all shards run. `processes` is their number for each shard, with the guard."""
    folder = folder_in(stack)
    words = f"--embedded=locks.db --timing=aggressive run e --shards={SHARDS} --".split()
    running = start(stack, [program, *words, *command], cwd=folder)
    wait_until(lambda: len(children(running.pid)) == SHARDS)
    time.sleep(0.7)
    wait_until(lambda: len(descendants(running.pid)) == SHARDS * processes)
    return running, folder


def deadline_of(guard: int) -> float:
    """When its timer fires, on the wall clock."""
    for file in Path(f"/proc/{guard}/fdinfo").iterdir():
        if left := re.search(r"it_value: \((\d+), (\d+)\)", file.read_text()):
            return time.time() + int(left[1]) + int(left[2]) / 1e9
    sys.exit("a guard has no timer")


def late_act(program: str) -> float:
    with ExitStack() as stack:
        running, folder = member(stack, program, ACTING, 3)
        running.send_signal(signal.SIGSTOP)
        time.sleep(0.1)
        due = list(map(deadline_of, children(running.pid)))
        outlive(descendants(running.pid), lambda: None)
        last = max(times(folder / "acts"))
    # If the member was stopped while it told its guards of a heartbeat, they have two deadlines.
    return last - min(due) if max(due) - min(due) < 0.1 else late_act(program)


def deadline(program: str) -> None:
    with ExitStack() as stack:
        for others in (0, 2000):
            for _ in range(others):
                start(stack, ["sleep", "3600"])
            late = [late_act(program) for _ in range(TRIALS)]
            summary(f"last act of {SHARDS} commands after the deadline, beside {others:,} processes", late)


def kib(pid: int) -> int:
    """Its share of all pages, and its page tables."""
    text = Path(f"/proc/{pid}/smaps_rollup").read_text() + Path(f"/proc/{pid}/status").read_text()
    return sum(map(int, re.findall(r"^(?:Pss|VmPTE):\s+(\d+)", text, re.MULTILINE)))


def memory(program: str) -> None:
    with ExitStack() as stack:
        running, _ = member(stack, program, ["sleep", "100"], 2)
        print(f"| memory of a guard process | {sum(map(kib, children(running.pid))) // SHARDS} KiB | | |")

    def death() -> float:
        with ExitStack() as stack:
            folder = folder_in(stack)
            running = start(stack, [program, "--embedded=locks.db", "run", "e", "--", *ACTING], cwd=folder)
            wait_until(lambda: len(times(folder / "acts")) > 6)
            return outlive(descendants(running.pid)[1:], running.kill)

    summary("SIGKILL for `run` until its processes are dead", [death() for _ in range(TRIALS)])


def start_etcd(stack: ExitStack, certificates: Path | None = None) -> list[str]:
    """Returns how to call `etcdctl`."""
    client, peer = f"{'https' if certificates else 'http'}://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}"
    options = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}", f"--listen-peer-urls={peer}"]
    options += [f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}"]
    options += [f"--cert-file={certificates}/server.pem", f"--key-file={certificates}/key.pem"] if certificates else []
    start(stack, ["etcd", *options], cwd=folder_in(stack))
    etcdctl = ["etcdctl", f"--endpoints={client}"]
    wait_until(lambda: subprocess.run([*etcdctl, "endpoint", "health"], capture_output=True).returncode == 0)
    return etcdctl


def after_restart(tool: Callable[[Path, str], list[str]]) -> float:
    """A leader and a follower. All processes of the leader die at once, as those of a container do."""
    with ExitStack() as stack:
        folder = folder_in(stack, "/dev/shm")
        leader = start(stack, [*tool(folder, "a"), *STARTING], cwd=folder)
        wait_until(lambda: times(folder / "starts"))
        follower = start(stack, [*tool(folder, "b"), *STARTING], cwd=folder)
        time.sleep(random.uniform(1, 4))
        victims, crashed = [*descendants(leader.pid), leader.pid], time.time()
        for victim in victims:
            os.kill(victim, signal.SIGSTOP)
        kills = [signal.SIGKILL] * len(victims)
        outlive(victims, lambda: list(map(os.kill, reversed(victims), kills, strict=True)))
        restarted = start(stack, [*tool(folder, "a"), *STARTING], cwd=folder)
        wait_until(lambda: len(times(folder / "starts")) > 1)
        # etcdctl would leave its command behind.
        for replica in (follower, restarted):
            os.killpg(replica.pid, signal.SIGKILL)
        return times(folder / "starts")[1] - crashed


def restart(program: str) -> None:
    with ExitStack() as stack:
        etcdctl = start_etcd(stack)
        run = [program, "--embedded=locks.db", "run", "e"]
        tools: dict[str, Callable[[Path, str], list[str]]] = {
            "`run --crash-file`": lambda _, replica: [*run, f"--crash-file={replica}", "--"],
            "`run`": lambda *_: [*run, "--"],
            "`etcdctl lock --ttl 10`": lambda folder, _: [*etcdctl, "lock", "--ttl=10", folder.name, "--"],
        }
        for name, tool in tools.items():
            with ThreadPoolExecutor(10) as pool:
                summary(
                    f"crash and restart until the next leader works: {name}",
                    list(pool.map(after_restart, [tool] * TRIALS)),
                )


def tls_proxy(certificates: Path, port: int, requests: list[bytes]) -> int:
    """Returns its own port. It notes the operation of each request."""
    context, own = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), free_port()
    context.load_cert_chain(certificates / "server.pem", certificates / "key.pem")

    async def forward(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        while data := await source.read(65536):
            requests.extend(re.findall(rb"DynamoDB_20120810\.(\w+)", data))
            sink.write(data)
        sink.close()

    async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        server_reader, server_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(forward(reader, server_writer), forward(server_reader, writer), return_exceptions=True)

    async def serve() -> None:
        await (await asyncio.start_server(connect, "127.0.0.1", own, ssl=context)).serve_forever()

    threading.Thread(target=asyncio.run, args=[serve()], daemon=True).start()
    return own


def processor_time(command: list[str]) -> float:
    """With that of the children for which it has waited."""
    _, status, usage = os.wait4(subprocess.Popen(command, stdout=subprocess.DEVNULL).pid, 0)
    if os.waitstatus_to_exitcode(status) not in ([0, 1] if "status" in command else [0]):
        sys.exit(f"{' '.join(command)} has failed")
    return usage.ru_utime + usage.ru_stime


def short(program: str) -> None:
    with ExitStack() as stack:
        folder, port = folder_in(stack), free_port()
        request = "openssl req -x509 -newkey rsa:2048 -nodes"
        for options in [
            "-keyout ca-key.pem -out ca.pem -subj /CN=authority",
            "-keyout key.pem -out server.pem -subj /CN=server -CA ca.pem -CAkey ca-key.pem "
            "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
        ]:
            subprocess.run(f"{request} {options}".split(), cwd=folder, check=True, capture_output=True)
        # Both programs load the authorities of the system, as they would for a real server.
        (folder / "all.pem").write_text(
            Path("/etc/ssl/certs/ca-certificates.crt").read_text() + (folder / "ca.pem").read_text()
        )
        os.environ.pop("AWS_CA_BUNDLE", None)
        os.environ.update(
            SSL_CERT_FILE=str(folder / "all.pem"), SSL_CERT_DIR=str(folder_in(stack)), AWS_REGION="eu-west-1"
        )
        os.environ.update(AWS_ACCESS_KEY_ID="x", AWS_SECRET_ACCESS_KEY="x", AWS_EC2_METADATA_DISABLED="true")
        ministack = os.environ | {"BIND_HOST": "127.0.0.1", "GATEWAY_PORT": str(port), "SERVICES": "dynamodb"}
        start(stack, ["ministack"], env=ministack, cwd=folder)
        create = [program, f"--endpoint-url=http://127.0.0.1:{port}", "table", "create"]
        wait_until(lambda: subprocess.run(create, capture_output=True).returncode == 0)
        requests: list[bytes] = []
        ours = [program, f"--endpoint-url=https://127.0.0.1:{tls_proxy(folder, port, requests)}"]
        commands = {
            "`lock k -- true`": [*ours, "lock", "k", "--", "true"],
            "`status k`": [*ours, "status", "k"],
            "`etcdctl lock k true`": [*start_etcd(stack, folder), "lock", "k", "true"],
        }
        rounds = [[processor_time(command) for command in commands.values()] for _ in range(TRIALS)]
        for (name, command), seconds in zip(commands.items(), zip(*rounds, strict=True), strict=True):
            requests.clear()
            processor_time(command)
            summary(f"processor time of {name}" + (f", requests: {len(requests)}" if requests else ""), list(seconds))


def one_handoff(program: str) -> tuple[float, float]:
    """The seconds until the next leader works, and those without a leader."""
    with ExitStack() as stack:
        folder = folder_in(stack)
        work = "trap 'echo $EPOCHREALTIME >> ends; kill $!; exit' TERM; echo $EPOCHREALTIME >> starts; sleep 100 & wait"
        words = [program, "--embedded=locks.db", "run", "e", "--", "bash", "-c", work]
        leader = start(stack, words, cwd=folder)
        wait_until(lambda: times(folder / "starts"))
        start(stack, words, cwd=folder)
        time.sleep(random.uniform(1, 3.5))
        asked = time.time()
        leader.terminate()
        wait_until(lambda: len(times(folder / "starts")) > 1)
        return times(folder / "starts")[1] - asked, times(folder / "starts")[1] - times(folder / "ends")[0]


def handoff(program: str) -> None:
    with ThreadPoolExecutor(4) as pool:
        whole, gap = zip(*pool.map(one_handoff, [program] * TRIALS), strict=True)
    summary("SIGTERM for the leader until the next one works", list(whole))
    summary("… of which without a leader", list(gap))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # kills everything, too
    cases = {case.__name__: case for case in (deadline, memory, restart, short, handoff)}
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(cases):
        sys.exit(__doc__)
    print("| what | p50 | p95 | most |\n| --- | ---: | ---: | ---: |")
    for name in sys.argv[2:] or cases:
        cases[name](os.path.abspath(sys.argv[1]))
