"""Measures lateness and memory of `dynamo-elector cron` beside supercronic.

cron.py [PROGRAM [SUPERCRONIC [BASELINE]]] takes about nine minutes, and prints a table in Markdown. The first two are
found in PATH by default; `go install github.com/aptible/supercronic@v0.2.49` builds the peer. BASELINE is another build
of the program, which is measured in the same run. The table is a file.
"""
import math
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

# For each number of jobs: the seconds that the burst of one tool gets, and how many of its bursts count.
# A burst's time includes the preparation of the next one, which must not slow the peer.
BURSTS = {100: (2, 10), 300: (5, 10), 1000: (15, 10)}
START_SECONDS = 3
IDLE_SECONDS = 15

Tools = dict[str, list[str]]


@contextmanager
def running(words: list[str], times: str, jobs: int) -> Iterator[tuple[int, Path]]:
    """Yields the process id, and the file in which each command notes its time."""
    with tempfile.TemporaryDirectory() as name, open(Path(name, "log"), "w") as log:
        lines = (f"{times} date +\\%s.\\%N >> starts # {job}\n" for job in range(jobs))
        Path(name, "crontab").write_text("CRON_TZ=UTC\n" + "".join(lines))
        with subprocess.Popen([*words, "crontab"], cwd=name, stdout=log, stderr=log) as process:
            try:
                yield process.pid, Path(name, "starts")
                if process.poll() is not None:
                    sys.exit(f"{words[0]} has ended: {Path(log.name).read_text()}")
            finally:
                process.terminate()


def lateness(tools: Tools, jobs: int) -> dict[str, list[float]]:
    """In milliseconds, sorted. The tools take turns, so that both meet the same noise."""
    seconds, bursts = BURSTS[jobs]
    # A cron expression repeats evenly only with a period that divides a minute.
    period = next(period for period in range(seconds * len(tools), 61) if 60 % period == 0)
    offsets = {tool: turn * seconds for turn, tool in enumerate(tools)}
    # A list, because supercronic refuses a step of 60.
    due = {tool: ",".join(map(str, range(offset, 60, period))) for tool, offset in offsets.items()}
    with ExitStack() as stack:
        files = {
            tool: stack.enter_context(running(words, f"{due[tool]} * * * * * *", jobs))[1]
            for tool, words in tools.items()
        }
        first = math.ceil((time.time() + max(START_SECONDS, seconds)) / period) * period
        end = first + period * bursts
        time.sleep(end - 0.2 - time.time())
        late = {}
        for tool, file in files.items():
            starts = [float(line) - offsets[tool] for line in file.read_text().split()]
            late[tool] = sorted(start % period * 1000 for start in starts if first <= start < end)
            if len(late[tool]) != jobs * bursts:
                sys.exit(f"{tool} has started {len(late[tool])} of {jobs * bursts} commands: is the machine busy?")
        return late


def peak_megabytes(pid: int) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) * 1024 / 1e6


def idle_memory(tools: Tools) -> dict[tuple[str, int], float]:
    with ExitStack() as stack:
        pids = {
            (tool, jobs): stack.enter_context(running(words, "0 0 29 2 *", jobs))[0]
            for tool, words in tools.items()
            for jobs in BURSTS
        }
        time.sleep(IDLE_SECONDS)
        return {case: peak_megabytes(pid) for case, pid in pids.items()}


def find(program: str) -> str:
    return os.path.abspath(shutil.which(program) or sys.exit(f"there is no program {program}\n\n{__doc__}"))


def main(program: str = "dynamo-elector", peer: str = "supercronic", baseline: str | None = None) -> None:
    arguments = ["--embedded=locks.db", "cron", "--name=bench", "--http=127.0.0.1:0"]
    tools = {"dynamo-elector": [find(program), *arguments], "supercronic": [find(peer)]}
    if baseline:
        tools["baseline"] = [find(baseline), *arguments]
    memory = idle_memory(tools)
    print("| jobs | program | late, p50 | late, p99 | memory when idle |\n| ---: | --- | ---: | ---: | ---: |")
    for jobs in BURSTS:
        for tool, late in lateness(tools, jobs).items():
            p50, p99 = (late[math.ceil(len(late) * share) - 1] for share in (0.5, 0.99))
            print(f"| {jobs:,} | {tool} | {p50:,.0f} ms | {p99:,.0f} ms | {memory[tool, jobs]:.0f} MB |", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
