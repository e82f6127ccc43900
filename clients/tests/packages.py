"""Installs the packages of the folder PACKAGES in an empty folder, and uses them as the manual says.

packages.py [--no-checks]: `python3` and `node` come from PATH. The checks of the ecosystems need the tools of .ci/tool.
"""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from fleet import ROOT, Fleet
from manual import SOURCES, install_command, shell

#: Waits end in real time, and fake time does not end the lock.
USE_LOCK = """
async function useLock(advance) {
  const { Busy, Elector } = require("dynamo-elector");
  const assert = require("node:assert/strict");
  const elector = new Elector({ embedded: "timers.db" });
  await elector.withLock("k", { waitMs: 20_000 }, async (lock) => {
    await assert.rejects(elector.withLock("k", { waitMs: 200 }, () => {}), Busy);
    advance(3_600_000);
    lock.ensure();
    assert.ok(await lock.sleep(10));
  });
}
"""
JEST = """
test("fake timers", () => (jest.useFakeTimers(), useLock(jest.advanceTimersByTime)), 60000);
test("real timers", () => (jest.useRealTimers(), useLock(() => {})), 60000);
"""
NODE_TEST = """
require("dynamo-elector");
require("node:test")("fake timers", ({ mock }) => (mock.timers.enable(), useLock((ms) => mock.timers.tick(ms))));
"""
#: The library behind sinon and Vitest. Node's own sockets need the real nextTick.
SINON = """
const clock = require("@sinonjs/fake-timers").install({ toNotFake: ["nextTick"] });
useLock(clock.tick).then(() => console.log("passed"));
"""
TYPED_PYTHON = """
from dynamo_elector import AsyncLease, Lease
def token(lease: "Lease | AsyncLease") -> int: return lease.fencing_token
"""
TYPED = """
import { Elector, type Leader, type Lease } from "dynamo-elector";
export const token: Promise<number> = new Elector().withLock("k", { waitMs: 1 }, (it: Lease) => it.fencingToken);
export const leader: Leader = new Elector().lead("e", { signal: AbortSignal.abort() }, (term) => term.sleep(1));
// @ts-expect-error
void new Elector().withLock("k", { wait: 1 }, () => {});
"""


def tool(*name):
    return subprocess.check_output([ROOT / ".ci/tool", *name], text=True).strip()


def use(fleet, folder):
    """The environment is not activated, and PATH has no other dynamo-elector."""

    def run(line):
        return shell(line, folder, fleet.variables)

    run("venv/bin/dynamo-elector table create")
    assert run("venv/bin/python first.py") == "fencing token 1\n"
    assert run("node first.mjs") == "fencing token 2\n"
    for token, program in enumerate(["venv/bin/dynamo-elector", "npx --offline dynamo-elector"], 3):
        assert run(f"{program} lock customer/7 -- printenv ELECTION_FENCING_TOKEN") == f"{token}\n"
    fleet.assert_nothing_is_left()


def check(fleet, folder):
    def run(line):
        return shell(line, folder, fleet.variables)

    npm_tools, tsc = Path(tool("publint")).parent, Path(tool("tsc"))
    run(f'{tool("twine")} check --strict "$packages"/*.whl')
    run(f'for file in "$packages"/*.tgz; do {npm_tools}/publint --strict "$file"; done')
    run(f'{npm_tools}/attw --no-definitely-typed "$packages"/dynamo-elector-[0-9]*.tgz')
    (folder / "lock.test.js").write_text(USE_LOCK + JEST)
    run(f"timeout 150 {npm_tools}/jest lock.test.js")
    (folder / "mock.cjs").write_text(USE_LOCK + NODE_TEST)
    run("timeout 60 node mock.cjs")
    (folder / "sinon.cjs").write_text(USE_LOCK + SINON)
    assert run(f"NODE_PATH={npm_tools.parent}/node_modules timeout 60 node sinon.cjs") == "passed\n"
    same = "import('dynamo-elector').then((it) => assert(it.Busy === require('dynamo-elector').Busy && it.Busy))"
    run(f'node -e "{same}"')
    for file in ["typed.mts", "typed.cts"]:
        (folder / file).write_text(TYPED)
    types = f"--typeRoots {tsc.parents[1]}/node_modules/@types --types node --lib es2025"
    run(f"{tsc} --noEmit --strict --allowJs --checkJs --module nodenext {types} first.mjs typed.mts typed.cts")
    # This Python has the frameworks. Celery, APScheduler and Django have no types.
    mypy = f"PYTHONPATH=$(echo venv/lib/*/site-packages) {tool('mypy')} --strict --python-executable {sys.executable}"
    lenient = "[mypy-celery.*,apscheduler.*,django.*]\nignore_missing_imports = true\n"
    lenient += "[mypy-tasks]\ndisallow_untyped_decorators = false\n[mypy-bill]\ndisallow_subclassing_any = false\n"
    (folder / "mypy.ini").write_text(f"[mypy]\n{lenient}")
    (folder / "typed.py").write_text(TYPED_PYTHON)
    run(f"{mypy} *.py")
    print("packages: twine, publint, attw, Jest, tsc and mypy pass")


def without_program(fleet):
    """As on a platform for which there is no build."""
    folder = fleet.replica("elsewhere")
    (folder / "package.json").write_text("{}")
    shell(f'{sys.executable} -m pip install --no-index --target . "$packages"/*-any.whl', folder)
    shell('npm install --offline "$packages"/dynamo-elector-[0-9]*.tgz', folder)
    for file, program in [("first.py", sys.executable), ("first.mjs", "node")]:
        (folder / file).write_text(SOURCES[file])
        # As under `npm run`, which puts the package's own command first.
        line = f'PATH="$PWD/node_modules/.bin:$PATH" {program} {file}'
        assert "dynamo-elector" in shell(f"! {line} 2>errors; grep ElectorError: errors", folder, fleet.variables)
        assert "fencing token" in shell(f'PATH="$PATH:$PWD/../user/venv/bin"; {line}', folder, fleet.variables)


def main(has_checks):
    assert not shutil.which("dynamo-elector"), "the program on PATH would hide that of the packages"
    with Fleet(copies_clients=False) as fleet:
        fleet.variables["PATH"] = os.environ["PATH"]
        folder = fleet.replica("user")
        for file, source in SOURCES.items():
            (folder / file).write_text(source)
        (folder / "package.json").write_text("{}")
        shell(f"python3 -m venv venv; . venv/bin/activate; {install_command('pip')}", folder)
        shell(install_command("npm"), folder)
        manifest = json.loads((folder / "node_modules/dynamo-elector/package.json").read_text())
        assert "scripts" not in manifest, manifest
        assert "dependencies" not in manifest, manifest
        for installed in ["venv/lib/*/site-packages/dynamo_elector-*/licenses", "node_modules/dynamo-elector-*"]:
            notices = shell(f"cat {installed}/licenses/NOTICES {installed}/licenses/NOTICES-rust.html", folder)
            assert all(name in notices for name in ["aws-sdk-dynamodb ", "AWS-LC", "Rust Standard Library"]), installed
        use(fleet, folder)
        without_program(fleet)
        if has_checks:
            check(fleet, folder)

        with Fleet() as store:
            fleet.use_endpoint(store.ministack())
            use(fleet, folder)
        versions = shell("venv/bin/python --version; node --version", folder).replace("\n", " ")
        print(f"packages: the first programs and the command line run on a file and on MiniStack: {versions}")


if __name__ == "__main__":
    main(has_checks="--no-checks" not in sys.argv)
