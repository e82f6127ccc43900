"""Measures how long a command outlives its lock, under `dynamo-elector`, `consul lock` and `etcdctl lock`.

locks.py [ROUNDS]: a round applies each fault to a holder of each tool, all at once, and takes a minute and a half.
The script starts its own servers on free ports, and prints two tables in Markdown.

locks.py queue [ROUNDS]: how long eight commands of 0.2 s take that want one lock at once, also under `flock`.
"""
import asyncio
import itertools
import os
import random
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

TOOLS = {  # how each one is called, before the command
    "dynamo-elector lock": "dynamo-elector --endpoint-url http://{server} lock {key} --",
    "dynamo-elector run": "dynamo-elector --endpoint-url http://{server} run --name {key} --",
    "consul lock": "consul lock -http-addr={server} -shell=false {key}",
    "etcdctl lock": "etcdctl --endpoints={server} lock --ttl=10 {key}",
}
FAULTS = {  # what happens to the tool that holds the lock
    "`SIGKILL`": signal.SIGKILL,
    "`SIGSTOP`, and `SIGCONT` when the next command starts": signal.SIGSTOP,
    "`SIGTERM`": signal.SIGTERM,
    "the server no longer answers": "silence",
    "the server refuses connections": "reset",
}
INSTALL = """These programs must be on the PATH. How to get them:
  dynamo-elector: cargo build -p dynamo-elector-cli
  consul, etcd, etcdctl: micromamba create -n locks -c conda-forge consul etcd
  flock: part of util-linux
  ministack: pip install ministack==1.6.4"""
EFFECT_PERIOD = 0.02
TAKEOVER_LIMIT = 75  # Consul's session ends after 30 s, and its lock is free up to 20 s later
OBSERVED = 30  # after the takeover; a process that still runs then has "no end"


def effects(journal: str) -> None:
    """The command. It ignores SIGTERM and starts a daemon. Both append the time until the journal is deleted."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    role = "command"
    if os.fork() == 0:
        os.setsid()
        role = "daemon"
    for _ in range(int(300 / EFFECT_PERIOD)):  # an end in any case
        try:
            file = os.open(journal, os.O_WRONLY | os.O_APPEND)
        except FileNotFoundError:
            return
        os.write(file, f"{role} {time.monotonic()} {os.getpid()}\n".encode())
        os.close(file)
        time.sleep(EFFECT_PERIOD)


class Proxy:
    """The network between one contender and its server."""

    def __init__(self, port: int):
        self.port, self.silent, self.connections, self.tasks = port, False, [], []

    async def open(self) -> str:
        self.listener = await asyncio.start_server(self.connect, "127.0.0.1", 0)
        return f"127.0.0.1:{self.listener.sockets[0].getsockname()[1]}"

    async def connect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        server_reader, server_writer = await asyncio.open_connection("127.0.0.1", self.port)
        self.connections += [writer, server_writer]
        pairs = [(reader, server_writer), (server_reader, writer)]
        self.tasks += [asyncio.create_task(self.forward(*pair)) for pair in pairs]

    async def forward(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        try:
            while data := await source.read(65536):
                if not self.silent:
                    sink.write(data)
        except ConnectionError:
            pass
        if not self.silent:
            sink.close()

    def reset(self) -> None:
        self.listener.close()
        for connection in self.connections:
            connection.transport.abort()


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return listener.getsockname()[1]


def start(stack: ExitStack, command: list[str], **options) -> subprocess.Popen:
    """Starts a program that is killed when the stack is closed."""
    quiet = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.DEVNULL)
    process = subprocess.Popen(command, start_new_session=True, **quiet, **options)
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process


def start_servers(stack: ExitStack, folder: str) -> dict[str, int]:
    """The port of the server for each tool."""
    dynamodb, consul, etcd, *others = [free_port() for _ in range(6)]
    ministack = os.environ | {"BIND_HOST": "127.0.0.1", "GATEWAY_PORT": str(dynamodb), "SERVICES": "dynamodb"}
    start(stack, ["ministack"], env=ministack, cwd=folder)
    ports = f"-http-port={consul} -server-port={others[0]} -serf-lan-port={others[1]} -serf-wan-port=-1"
    start(stack, f"consul agent -dev -bind=127.0.0.1 {ports} -dns-port=-1 -grpc-port=-1".split(), cwd=folder)
    client, peer = f"http://127.0.0.1:{etcd}", f"http://127.0.0.1:{others[2]}"
    urls = f"--listen-client-urls={client} --advertise-client-urls={client} --listen-peer-urls={peer}"
    peers = f"--initial-advertise-peer-urls={peer} --initial-cluster=default={peer}"
    start(stack, f"etcd --data-dir={folder}/etcd {urls} {peers}".split(), cwd=folder)

    ports = {tool: {"dynamo-elector": dynamodb, "consul": consul, "etcdctl": etcd}[tool.split()[0]] for tool in TOOLS}
    table = ["dynamo-elector", "--endpoint-url", f"http://127.0.0.1:{dynamodb}", "table", "create"]
    locks = [wrapper(tool, f"127.0.0.1:{ports[tool]}", "ready") + ["true"] for tool in TOOLS if tool.endswith("lock")]
    for command in [table, *locks]:
        deadline = time.monotonic() + 60
        while (result := subprocess.run(command, capture_output=True, text=True)).returncode != 0:
            if time.monotonic() > deadline:
                sys.exit(f"{' '.join(command)}: {result.stderr}")
            time.sleep(0.5)
    return ports


def wrapper(tool: str, server: str, key: str) -> list[str]:
    return TOOLS[tool].format(server=server, key=key).split()


def times(journal: Path, role: str) -> list[float]:
    lines = [line.split() for line in journal.read_text().splitlines()]
    return [float(moment) for who, moment, _ in lines if who == role]


async def first_effect(journal: Path, limit: float) -> float | None:
    deadline = time.monotonic() + limit
    while time.monotonic() < deadline:
        if found := times(journal, "command"):
            return found[0]
        await asyncio.sleep(0.05)
    return None


async def trial(tool: str, fault: str, port: int) -> dict[str, float] | None:
    """When the next command started, and how long the old one and its daemon went on. `None` if none started."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        old, new = folder / "old", folder / "new"
        proxy = Proxy(port)
        server = await proxy.open()
        stack.callback(proxy.reset)

        def contend(server: str, journal: Path) -> subprocess.Popen:
            journal.touch()
            command = [sys.executable, __file__, "effects", str(journal)]
            return start(stack, wrapper(tool, server, folder.name) + command)

        holder = contend(server, old)
        if await first_effect(old, 30) is None:
            sys.exit(f"{tool} has not started its command")
        contend(f"127.0.0.1:{port}", new)
        await asyncio.sleep(random.uniform(5, 10))  # the other one waits by now; the fault meets any phase of renewals

        struck = time.monotonic()
        match FAULTS[fault]:
            case "silence":
                proxy.silent = True
            case "reset":
                proxy.reset()
            case number:
                holder.send_signal(number)
        takeover = await first_effect(new, TAKEOVER_LIMIT)
        if takeover is None:
            return None
        if FAULTS[fault] == signal.SIGSTOP:
            holder.send_signal(signal.SIGCONT)
        await asyncio.sleep(OBSERVED)
        went_on = {role: max(0.0, times(old, role)[-1] - takeover) for role in ["command", "daemon"]}
        return {"takeover": takeover - struck} | went_on


def span(values: list[float]) -> str:
    low, high = f"{min(values):.1f}", f"{max(values):.1f}"
    return f"{low} s" if low == high else f"{low} to {high} s"


def overlap(values: list[float]) -> str:
    ended = [value for value in values if value < OBSERVED - 1]
    if not ended:
        return "no end"
    text = span(ended) if any(ended) else "0"
    return text if ended == values else f"{text}, no end in {len(values) - len(ended)} of {len(values)}"


def overlaps(results: list[dict[str, float]]) -> str:
    command, daemon = (overlap([result[role] for result in results]) for role in ["command", "daemon"])
    return command if command == daemon else f"{command}; its daemon: {daemon}"


def takeovers(results: list[dict[str, float]]) -> str:
    return span([result["takeover"] for result in results])


def prepare() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # kills everything, too
    programs = ["dynamo-elector", "ministack", "consul", "etcd", "etcdctl", "flock"]
    if missing := [program for program in programs if shutil.which(program) is None]:
        sys.exit(f"Not found: {', '.join(missing)}\n{INSTALL}")
    os.environ |= {"AWS_ACCESS_KEY_ID": "x", "AWS_SECRET_ACCESS_KEY": "x", "AWS_REGION": "eu-west-1"}
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"


def eight_commands(tool: list[str]) -> float:
    """Seconds until all have ended."""
    with ExitStack() as stack:
        began = time.monotonic()
        processes = [start(stack, [*tool, "sleep", "0.2"]) for _ in range(8)]
        if any(process.wait() for process in processes):
            sys.exit(f"{' '.join(tool)} has failed")
        return time.monotonic() - began


def queue(rounds: int) -> None:
    prepare()
    results: dict[str, list[float]] = {}
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        ports = start_servers(stack, folder)
        for number in range(rounds):
            key = f"queue-{number}"
            tools = {tool: wrapper(tool, f"127.0.0.1:{ports[tool]}", key) for tool in TOOLS if tool.endswith("lock")}
            for tool, command in ({"flock": ["flock", f"{folder}/{key}"]} | tools).items():
                results.setdefault(tool, []).append(eight_commands(command))
    print("| tool | median | longest |\n| --- | ---: | ---: |")
    for tool, seconds in results.items():
        print(f"| `{tool}` | {statistics.median(seconds):.2f} s | {max(seconds):.2f} s |")


async def main(rounds: int) -> None:
    prepare()
    cases = list(itertools.product(FAULTS, TOOLS))
    results = {case: [] for case in cases}
    with ExitStack() as stack:
        ports = start_servers(stack, stack.enter_context(tempfile.TemporaryDirectory()))
        for number in range(rounds):
            print(f"round {number + 1} of {rounds}", file=sys.stderr)
            done = await asyncio.gather(*(trial(tool, fault, ports[tool]) for fault, tool in cases))
            for case, result in zip(cases, done):
                results[case].append(result)
    titles = {"How long the command goes on beside the next one": overlaps, "When the next one starts": takeovers}
    for title, summary in titles.items():
        print(f"\n{title}:\n\n| fault | {' | '.join(f'`{tool}`' for tool in TOOLS)} |\n| --- |{' --- |' * len(TOOLS)}")
        for fault in FAULTS:
            cells = []
            for tool in TOOLS:
                ended = [result for result in results[fault, tool] if result]
                kept = f"keeps the lock in {rounds - len(ended)} of {rounds}" if len(ended) < rounds else ""
                cells.append("; ".join(filter(None, [summary(ended) if ended else "", kept])))
            print(f"| {fault} | {' | '.join(cells)} |")


if __name__ == "__main__":
    if sys.argv[1:2] == ["effects"]:
        effects(sys.argv[2])
    elif sys.argv[1:2] == ["queue"]:
        queue(int(sys.argv[2]) if len(sys.argv) > 2 else 10)
    else:
        asyncio.run(main(int(sys.argv[1]) if len(sys.argv) > 1 else 5))
