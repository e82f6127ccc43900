"""The mock DynamoDB of `tests/rig`, through which a process reaches the table of a fleet."""
import json
import os
import subprocess
from pathlib import Path

from browser import request
from fleet import Fleet

# The outages in which no request succeeds, as the mock takes them.
OUTAGES = {
    "no response": "hangs",
    "status 500": "fails 500 InternalServerError",
    "throttling": "fails 400 ProvisionedThroughputExceededException",
    "expired credentials": "fails 400 ExpiredTokenException",
}


class MockTable:
    def __init__(self, program: Path, fleet: Fleet) -> None:
        self.fleet = fleet
        pipe = subprocess.PIPE
        self.process = subprocess.Popen([program, fleet.place / "locks.db"], stdin=pipe, stdout=pipe, text=True)
        self.url = self.process.stdout.readline().strip()
        self.behaviour = "works"

    def behave(self, behaviour: str) -> int:
        """Returns how many writes the mock has received so far. `tests/rig/src/mock_table.rs` lists the behaviours."""
        self.behaviour = behaviour
        print(behaviour, file=self.process.stdin, flush=True)
        return int(self.process.stdout.readline())

    def writes(self) -> int:
        return self.behave(self.behaviour)

    def policy_of(self, role: str) -> str:
        """The behaviour that enforces the IAM policy of `role`."""
        return f"enforces {json.dumps(json.loads(self.fleet.run('table', 'policy', role)))}"

    def environment(self) -> dict[str, str]:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        environment |= {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "eu-west-1"}
        environment |= {"AWS_EC2_METADATA_DISABLED": "true", "HOME": str(self.fleet.place), "NO_PROXY": "127.0.0.1"}
        return environment

    def ui(self, owner: str = "ui") -> str:
        """Starts a `ui` that uses this mock. Returns its URL."""
        return self.fleet.ui(owner, ["--endpoint-url", self.url], self.environment())

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Runs a command that uses this mock."""
        command = [self.fleet.words[0], "--endpoint-url", self.url, *words]
        return subprocess.run(command, env=self.environment(), check=False, capture_output=True, text=True)

    def send(self, operation: str, **parameters: object) -> dict:
        """Sends a request of DynamoDB's own API, as another program would."""
        headers = {"X-Amz-Target": f"DynamoDB_20120810.{operation}", "Content-Type": "application/x-amz-json-1.0"}
        return request(self.url, {"TableName": "locks", **parameters}, **headers)

    def close(self) -> None:
        self.process.stdin.close()
        self.process.wait()
