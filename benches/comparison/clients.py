"""The Python and the Node client beside python-dynamodb-lock and dynamodb-lock-client, on one MiniStack.

clients.py PACKAGES [ROUNDS]: PACKAGES is the folder that packaging/build has filled. The script installs all else, and
prints a table in Markdown. In each round each client starts once, takes its first lock, and then takes and releases
locks for two seconds.
"""

import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

PYTHON = """
import time
{setup}
once("first")
print(flush=True)
count, end = 0, time.monotonic() + 2
while time.monotonic() < end:
    once(f"customer/{{count % 10}}")
    count += 1
print(count / (time.monotonic() - end + 2), flush=True)
input()
"""
NODE = """
{setup}
(async () => {{
  await once("first");
  console.log();
  let count = 0;
  const began = performance.now();
  while (performance.now() < began + 2000) await once(`customer/${{count++ % 10}}`);
  console.log(String(count / ((performance.now() - began) / 1000)));
  process.stdin.once("data", () => process.exit());
}})();
"""
OUR_PYTHON = "from dynamo_elector import Elector\nelector = Elector({})\nonce = lambda key: elector.lock(key).release()"
OUR_NODE = """const elector = new (require("dynamo-elector").Elector)({});
const once = (key) => elector.withLock(key, {{}}, () => {{}});"""
THEIR_PYTHON = """import boto3, os
from python_dynamodb_lock.python_dynamodb_lock import DynamoDBLockClient
client = DynamoDBLockClient(boto3.resource("dynamodb", endpoint_url=os.environ["STORE"]), table_name="python")
once = lambda key: client.acquire_lock(key).release(best_effort=False)"""
THEIR_NODE = """const DynamoDB = require("aws-sdk/clients/dynamodb"), { promisify } = require("node:util");
const dynamodb = new DynamoDB.DocumentClient({ endpoint: process.env.STORE });
const client = new (require("dynamodb-lock-client").FailOpen)(
  { dynamodb, lockTable: "node", partitionKey: "key", heartbeatPeriodMs: 2500, leaseDurationMs: 10000 });
const once = async (key) => {
  const lock = await promisify(client.acquireLock.bind(client))(key);
  await promisify(lock.release.bind(lock))();
};"""
SHARED = '"unix:elector.sock"'
CLIENTS = {
    "Python, own sidecar": ["venv/bin/python", "-c", PYTHON.format(setup=OUR_PYTHON.format(""))],
    "Python, shared sidecar": ["venv/bin/python", "-c", PYTHON.format(setup=OUR_PYTHON.format(SHARED))],
    "python-dynamodb-lock 0.9.1": ["venv/bin/python", "-c", PYTHON.format(setup=THEIR_PYTHON)],
    "Node.js, own sidecar": ["node", "-e", NODE.format(setup=OUR_NODE.format(""))],
    "Node.js, shared sidecar": ["node", "-e", NODE.format(setup=OUR_NODE.format(SHARED))],
    "dynamodb-lock-client 0.7.3": ["node", "-e", NODE.format(setup=THEIR_NODE)],
}
INSTALL = """
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check python-dynamodb-lock==0.9.1 boto3==1.45.8
venv/bin/pip install --quiet --disable-pip-version-check --no-index --find-links "$0" dynamo-elector
echo {} >package.json
npm install --loglevel error dynamodb-lock-client@0.7.3 aws-sdk@2.1693.0
npm install --loglevel error --offline "$0"/*.tgz
"""
TABLES = """
venv/bin/dynamo-elector table create
venv/bin/dynamo-elector table create --table node
venv/bin/dynamo-elector table create --table python --partition-key lock_key --sort-key sort_key --sort-value=-
"""


def megabytes(pid: int) -> float:
    """Resident, of the process and its children."""
    status = Path(f"/proc/{pid}/status").read_text().split("VmRSS:")[1]
    children: list[str] = []
    for thread in Path(f"/proc/{pid}/task").iterdir():
        # A thread may end after it was listed.
        with suppress(FileNotFoundError, ProcessLookupError):
            children += (thread / "children").read_text().split()
    return int(status.split()[0]) * 1024 / 1e6 + sum(megabytes(int(child)) for child in children)


def measure(words: list[str]) -> tuple[float, float, float]:
    began = time.monotonic()
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        assert client.stdout and client.stdout.readline() == "\n", f"no lock from {words}"
        figures = (time.monotonic() - began) * 1000, float(client.stdout.readline()), megabytes(client.pid)
        client.communicate("\n")
    return figures


def wait_for(family: socket.AddressFamily, address: str | tuple[str, int]) -> None:
    for _ in range(600):
        with socket.socket(family) as connection:
            if connection.connect_ex(address) == 0:
                return
        time.sleep(0.1)
    sys.exit(f"nothing listens on {address}")


def main(packages: Path, rounds: int) -> None:
    ministack = subprocess.check_output([ROOT / ".ci/tool", "ministack", "1.6.4"], text=True).strip()
    subprocess.run(["sh", "-ec", INSTALL, packages], check=True)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    os.environ.update(BIND_HOST="127.0.0.1", GATEWAY_PORT=str(port), SERVICES="dynamodb")
    os.environ.update(AWS_ACCESS_KEY_ID="test", AWS_SECRET_ACCESS_KEY="test", AWS_EC2_METADATA_DISABLED="true")
    os.environ.update(AWS_REGION="us-east-1", AWS_DEFAULT_REGION="us-east-1")
    os.environ["AWS_SDK_JS_SUPPRESS_MAINTENANCE_MODE_MESSAGE"] = "1"
    os.environ["STORE"] = os.environ["DYNAMO_ELECTOR_ENDPOINT_URL"] = f"http://127.0.0.1:{port}"
    servers = [subprocess.Popen([ministack], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)]
    try:
        wait_for(socket.AF_INET, ("127.0.0.1", port))
        subprocess.run(["sh", "-ec", TABLES], check=True, stdout=subprocess.DEVNULL)
        serve = ["serve", "--quiet", "--for-clients", "*", "--listen", "unix:elector.sock"]
        servers.append(subprocess.Popen(["venv/bin/dynamo-elector", *serve]))
        wait_for(socket.AF_UNIX, "elector.sock")
        results = [[measure(words) for words in CLIENTS.values()] for _ in range(rounds)]
    finally:
        for server in reversed(servers):
            server.terminate()
            server.wait()
    print("| client | from the start to the first lock and its release | locks a second | memory |")
    print("| --- | ---: | ---: | ---: |")
    for name, figures in zip(CLIENTS, zip(*results, strict=True), strict=True):
        first, rate, memory = map(statistics.median, zip(*figures, strict=True))
        print(f"| {name} | {first:.0f} ms | {rate:.0f} | {memory:.0f} MB |")


if __name__ == "__main__":
    built = Path(sys.argv[1]).resolve()
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        main(built, int(sys.argv[2]) if len(sys.argv) > 2 else 7)
