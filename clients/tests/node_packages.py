"""The npm packages of the folder PACKAGES, shipped and used as docs/node.md says."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import unittest
import urllib.request
from pathlib import Path

from fleet import ROOT, Fleet, is_listening, wait_for
from manual import SOURCES, install_command, line_with, shell
from python_scripts import table_that_checks_keys

#: Unlike first.mjs it has no top-level await, which a CommonJS bundle lacks.
APP = """
import { Elector } from "dynamo-elector";
new Elector().withLock("k", { waitMs: 5000 }, (lock) => `token ${lock.fencingToken}`).catch(String).then(console.log);
"""
DEPOSED = """
import { CreateTableCommand, DynamoDBClient, GetItemCommand } from "@aws-sdk/client-dynamodb";
import { Elector } from "dynamo-elector";
import { setBalance } from "./fenced.mjs";

const [dynamodb, elector, TableName] = [new DynamoDBClient(), new Elector(), "accounts"];
const KeySchema = [{ AttributeName: "id", KeyType: "HASH" }];
const AttributeDefinitions = [{ AttributeName: "id", AttributeType: "S" }];
const BillingMode = "PAY_PER_REQUEST";
await dynamodb.send(new CreateTableCommand({ TableName, KeySchema, AttributeDefinitions, BillingMode }));
const seen = [];
await elector.withLock("account/7", { ttlMs: 2000, watchdogMs: 500 }, async (deposed) => {
  await setBalance(deposed, "7", 1);
  await setBalance(deposed, "7", 2);
  await elector.withLock("account/7", { waitMs: 60_000 }, (next) => setBalance(next, "7", 3));
  await setBalance(deposed, "7", 4).catch((error) => seen.push(error.name));
}).catch((error) => seen.push(error.name));
const { Item } = await dynamodb.send(new GetItemCommand({ TableName, Key: { id: { S: "7" } } }));
console.log(...seen, Item.balance.N);
"""
#: Takes a lock for each line of its input. A line that is not empty is a new key, for a new elector.
ROTATING = """
import { createInterface } from "node:readline";
import { Elector } from "dynamo-elector";

let elector = new Elector();
for await (const key of createInterface({ input: process.stdin })) {
  if (key) {
    Object.assign(process.env, { AWS_ACCESS_KEY_ID: key, AWS_SECRET_ACCESS_KEY: "test" });
    elector = new Elector();
  }
  console.log(await elector.withLock("rotating", { waitMs: 30_000 }, () => "held").catch(String));
}
"""


def tool(*name):
    return Path(subprocess.check_output([ROOT / ".ci/tool", *name], text=True).strip())


def setUpModule():
    global INSTALLED
    INSTALLED = Path(tempfile.mkdtemp())
    unittest.addModuleCleanup(shutil.rmtree, INSTALLED)
    (INSTALLED / "package.json").write_text("{}")
    shell(install_command("npm"), INSTALLED)
    (INSTALLED / "app.mjs").write_text(APP)


class Case(unittest.TestCase):
    """No folder of the fleet has a node_modules above it, and PATH has no dynamo-elector."""

    def setUp(self):
        self.fleet = Fleet(copies_clients=False)
        self.addCleanup(self.fleet.__exit__, None)
        self.fleet.variables |= {"PATH": f"{tool('esbuild').parent}:{os.environ['PATH']}"}
        self.fleet.variables |= {"DYNAMO_ELECTOR_TIMING": "fast"}

    def run_in(self, folder, line):
        return shell(line, folder, self.fleet.variables)


class Shipping(Case):
    def test_file_tracer_finds_the_binary(self):
        script = "require(process.argv[1]).nodeFileTrace(['app.mjs']).then((it) => console.log(...it.fileList))"
        files = self.run_in(INSTALLED, f'node -e "{script}" {tool("nft").parents[1]}/node_modules/@vercel/nft')
        deployed = self.fleet.replica("deployed")
        self.run_in(INSTALLED, f"cp --parents {files.strip()} {deployed}")
        self.assertEqual(self.run_in(deployed, "node app.mjs"), "token 1\n")

    def test_bundles_work_by_the_recipe_and_name_it_otherwise(self):
        bundle, copy = line_with("esbuild").split("&&", 1)
        for token, (kind, file) in enumerate([("esm", "app.mjs"), ("cjs", "app.cjs")], 1):
            with self.subTest(kind):
                deployed = self.fleet.replica(kind)
                line = bundle.replace("=esm", f"={kind} --minify").replace("dist/app.mjs", f"{deployed}/{file}")
                self.run_in(INSTALLED, line if kind == "esm" else line.partition("--banner")[0])
                advice = r"^ElectorError: .*copy node_modules/dynamo-elector-linux-\w+ into a node_modules folder"
                self.assertRegex(self.run_in(deployed, f"node {file}"), advice)
                self.run_in(INSTALLED, copy.replace("dist/", f"{deployed}/"))
                self.assertEqual(self.run_in(deployed, f"node {file}"), f"token {token}\n")

    def test_bundled_express_recipe_starts_and_is_healthy_without_an_election(self):
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        folder = self.fleet.replica("express")
        (folder / "app.mjs").write_text(SOURCES["server.mjs"].replace("8000", str(port)))
        modules = f"{INSTALLED}/node_modules:{tool('publint').parents[1]}/node_modules"
        bundle, _ = line_with("esbuild").split("&&", 1)
        self.run_in(folder, f"NODE_PATH={modules} {bundle}")

        self.fleet.start("express", "node", "dist/app.mjs")  # Its campaigns fail, because the binary was not copied.
        wait_for("the failed campaign", lambda: "leading billing" in (folder / "log").read_text())
        wait_for("the server", lambda: is_listening(("127.0.0.1", port), socket.AF_INET))
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://127.0.0.1:{port}/health", timeout=30) as response:
            self.assertEqual(json.load(response), {"isLeader": False, "electionError": "ElectorError"})

    def test_lambda_layer_works_unless_it_has_lost_its_modes(self):
        function, layer = self.fleet.replica("function"), self.fleet.replica("layer")
        self.run_in(INSTALLED, f"cp -R node_modules {layer}")
        (function / "app.cjs").write_text(re.sub(r"import (.*) from (.*);", r"const \1 = require(\2);", APP))
        line = f"NODE_PATH={layer}/node_modules node app.cjs"
        self.assertEqual(self.run_in(function, line), "token 1\n")
        (binary,) = layer.glob("node_modules/dynamo-elector-*/dynamo-elector")
        binary.chmod(0o644)
        self.assertRegex(self.run_in(function, line), rf"^ElectorError: .*{re.escape(str(binary))} .*chmod \+x")

    def test_missing_binary_names_the_remedy_of_each_platform(self):
        folder = self.fleet.replica("omitted")
        (folder / "package.json").write_text("{}")
        (folder / "app.mjs").write_text(APP)
        self.run_in(folder, 'npm install --offline --omit=optional "$packages"/dynamo-elector-[0-9]*.tgz')
        optional = r"package dynamo-elector-linux-\w+ was not found.*npm install --include=optional"
        as_under_npm_run = 'PATH="$PWD/node_modules/.bin:$PATH"'
        for platform, path, remedy in [
            ("linux", "", optional),
            ("linux", as_under_npm_run, optional),
            ("darwin", "", r"package dynamo-elector-darwin-\w+ was not found.*cargo install"),
            ("darwin", as_under_npm_run, r"package dynamo-elector-darwin-\w+ was not found.*cargo install"),
            ("win32", "", "does not run on Windows. Use WSL, or pass the address of a shared sidecar"),
        ]:
            with self.subTest(platform=platform, path=path):
                (folder / "as.cjs").write_text(f"Object.defineProperty(process, 'platform', {{ value: '{platform}' }})")
                said = self.run_in(folder, f"{path} NODE_OPTIONS=--require=./as.cjs node app.mjs")
                self.assertRegex(said, f"^ElectorError: .*{remedy}")


class Recipes(Case):
    def setUp(self):
        super().setUp()
        modules = self.fleet.path / "node_modules"
        modules.mkdir()
        (modules / "dynamo-elector").symlink_to(INSTALLED / "node_modules/dynamo-elector")
        for name in ["node-cron", "@aws-sdk"]:
            (modules / name).symlink_to(tool("nft").parents[1] / "node_modules" / name)

    def test_node_cron_runs_in_one_replica_through_a_kill_and_a_deploy(self):
        # Each run also prints its tick, so that a repeated one shows.
        source = SOURCES["jobs.mjs"].replace("bill(term).", "bill(term, tick).").replace("run = ()", "run = (tick)")
        source = source.replace("bill(term) {", "bill(term, tick) {").replace("Token}`", "Token} at ${+tick.date}`")
        replicas = {}

        def start(name):
            (self.fleet.replica(name) / "jobs.mjs").write_text(source)
            process = self.fleet.start(name, *line_with("node jobs.mjs").split(), output="../work")
            replicas[process.pid] = process
            wait_for("its sidecar", lambda: self.fleet.own_sidecars(of=process.pid))

        def runs():
            found = re.findall(r"process (\d+) with token (\d+) at (\d+)\n", (self.fleet.path / "work").read_text())
            return [tuple(map(int, run)) for run in found]

        def leader():
            """Waits for two further runs."""
            before = len(runs())
            return replicas[wait_for("two runs", lambda: runs()[before + 1 :], 60)[-1][0]]

        start("a")
        start("b")
        self.fleet.kill(killed := leader())
        self.assertIsNot(leader(), killed)
        start("restarted")
        for number, old in enumerate([process for process in replicas.values() if process is not killed]):
            start(f"deployed-{number}")
            old.send_signal(signal.SIGTERM)
            self.assertEqual(old.wait(30), 0)
        self.assertIn(leader().pid, list(replicas)[-2:])

        processes, tokens, ticks = zip(*runs(), strict=True)
        self.assertEqual(list(ticks), sorted(set(ticks)), "a tick has run twice")
        self.assertEqual(list(tokens), sorted(tokens), "a deposed leader has run")
        self.assertEqual(len(set(zip(processes, tokens, strict=True))), len(set(tokens)))
        self.assertNotIn("returned immediately", "".join(log.read_text() for log in self.fleet.path.glob("*/log")))

    def test_fenced_write_and_new_credentials_on_ministack(self):
        self.fleet.use_endpoint(url := self.fleet.ministack())
        self.fleet.variables["AWS_ENDPOINT_URL"] = url
        self.assertEqual(self.fleet.run("table", "create").returncode, 0)
        folder = self.fleet.replica("a")
        with self.subTest("fenced write"):
            (folder / "fenced.mjs").write_text(SOURCES["fenced.mjs"])
            (folder / "deposed.mjs").write_text(DEPOSED)
            self.assertEqual(self.run_in(folder, "node deposed.mjs"), "ConditionalCheckFailedException Lost 3\n")
        valid = set()
        with table_that_checks_keys(url, valid) as proxy:
            self.rotate_keys(folder, proxy, valid)

    def rotate_keys(self, folder, url, valid):
        variables = {name: value for name, value in self.fleet.variables.items() if "ACCESS_KEY" not in name}
        variables["DYNAMO_ELECTOR_ENDPOINT_URL"] = url
        variables["AWS_SHARED_CREDENTIALS_FILE"] = str(file := folder / "credentials")
        (folder / "rotating.mjs").write_text(ROTATING)
        with subprocess.Popen(
            ["node", "rotating.mjs"], cwd=folder, env=variables, stdin=-1, stdout=-1, text=True
        ) as app:
            for valid_key in ["file1", "file2", "variable1", "variable2"]:
                with self.subTest(valid_key):
                    valid.clear()
                    valid.add(valid_key)
                    is_in_file = valid_key.startswith("file")
                    if is_in_file:
                        file.write_text(f"[default]\naws_access_key_id = {valid_key}\naws_secret_access_key = test\n")
                    print("" if is_in_file else valid_key, file=app.stdin, flush=True)
                    self.assertEqual(app.stdout.readline(), "held\n")


if __name__ == "__main__":
    unittest.main()
