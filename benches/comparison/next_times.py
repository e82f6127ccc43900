"""Next times beside those of cronsim and robfig/cron: next_times.py PROGRAM ROBFIG. `.ci/next-times` runs it."""
import json
import random
import subprocess
import sys
import tempfile
from collections import Counter
from datetime import datetime
from itertools import islice
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError  # type: ignore[import-not-found]

# Each gets 1,000 expressions. The last six are right before the clocks change.
STARTS = [
    ("UTC", "2027-01-01T00:00:00Z"),
    ("UTC", "2028-02-28T23:58:30Z"),
    ("UTC", "2027-12-31T23:59:00Z"),
    ("Asia/Kathmandu", "2027-06-30T18:00:00Z"),
    ("Europe/Berlin", "2027-03-28T00:50:00Z"),
    ("Europe/Berlin", "2027-10-31T00:50:00Z"),
    ("America/New_York", "2027-03-14T06:50:00Z"),
    ("America/New_York", "2027-11-07T05:50:00Z"),
    ("Australia/Sydney", "2027-04-03T15:50:00Z"),
    ("Australia/Sydney", "2027-10-02T15:50:00Z"),
]
MONTHS, DAYS = "JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC", "SUN MON TUE WED THU FRI SAT"
# The first and last value, their names, and how often the field is `*`.
FIELDS = [(0, 59, "", 0.1), (0, 23, "", 0.3), (1, 31, "", 0.5), (1, 12, MONTHS, 0.6), (0, 6, DAYS, 0.5)]


def item(first: int, last: int, names: str) -> str:
    values = sorted(random.randint(first, last) for _ in range(2))
    words = random.choice([names, names.lower(), "", ""]).split()
    low, high = (words[value - first] if words else str(value).zfill(random.choice([1, 1, 2])) for value in values)
    step = random.randint(1, random.choice([5, last]))
    return random.choice([low, high, f"{low}-{high}", f"{low}-{high}/{step}", f"{low}/{step}", f"*/{step}"])


def field(first: int, last: int, names: str, star: float) -> str:
    items = (item(first, last, names) for _ in range(random.choice([1, 1, 1, 2, 3])))
    return "*" if random.random() < star else ",".join(items)


def by_cronsim(expression: str, zone: str, start: str) -> list[int]:
    try:
        times = CronSim(expression, datetime.fromisoformat(start).astimezone(ZoneInfo(zone)))
    except CronSimError:
        return []
    return [int(time.timestamp()) for time in islice(times, 3)]


def by_robfig(expressions: list[str], zone: str, start: str) -> list[list[int]]:
    lines = "".join(f"CRON_TZ={zone} {expression}\n" for expression in expressions)
    output = subprocess.check_output([sys.argv[2], start], input=lines, text=True, timeout=600)
    return [[int(time) for time in line.split()] for line in output.splitlines()]


def by_us(expressions: list[str], zone: str, start: str) -> list[list[int]]:
    with tempfile.NamedTemporaryFile("w") as file:
        jobs = (f"{expression} echo {index}" for index, expression in enumerate(expressions))
        print(f"CRON_TZ={zone}", *jobs, sep="\n", file=file, flush=True)
        words = [sys.argv[1], "cron", file.name, "--dry-run", "--json", "--from", start]
        report = json.loads(subprocess.run(words, stdout=subprocess.PIPE, check=False).stdout)
    times: list[list[int]] = [[] for _ in expressions]
    for job in report["jobs"]:
        times[job["line"] - 2] = [int(datetime.fromisoformat(time["utc"]).timestamp()) for time in job["next"]]
    return times


def verdict(expression: str, ours: list[int], cronsim: list[int], robfig: list[int]) -> str:
    if cronsim != robfig:
        return "the two disagree"
    if ours == cronsim:
        return "equal" if ours else "no times in all three"
    # The two read such days differently, even if three times happen to agree.
    days = expression.split()[2::2]
    if not ours and "*" not in days and any(day.startswith("*") for day in days):
        return "refused as ambiguous"
    print(f"{expression}: {ours}, not {cronsim}")
    return "different"


def main() -> None:
    random.seed(1)
    counts: Counter[str] = Counter()
    for zone, start in STARTS:
        expressions = [" ".join(field(*kind) for kind in FIELDS) for _ in range(1_000)]
        cronsim = [by_cronsim(expression, zone, start) for expression in expressions]
        ours, robfig = by_us(expressions, zone, start), by_robfig(expressions, zone, start)
        rows = zip(expressions, ours, cronsim, robfig, strict=True)
        counts.update(verdict(*row) for row in rows)
    print(", ".join(f"{what}: {number}" for what, number in counts.most_common()))
    sys.exit(counts["different"] > 0)


main()
