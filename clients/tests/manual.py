"""The programs and commands of the manual, and the packages that they need."""

import os
import re
import subprocess
import sys
from pathlib import Path

from fleet import ROOT


def blocks_of(text):
    return re.findall(r"^```\w+\n(.*?)^```", text, re.DOTALL | re.MULTILINE)


PAGES = "".join((ROOT / "docs" / page).read_text() for page in ["python.md", "node.md", "clients.md"])
BLOCKS = blocks_of(PAGES)
#: The programs, by the names in their first lines.
SOURCES = {match[1]: block for block in BLOCKS if (match := re.match(r"(?:#|//) (\w+\.\w+)\n", block))}
#: The manual of a final version names the registries, which get that version only after these tests.
FROM_BUILT_PACKAGES = {
    "pip install dynamo-elector": 'pip install --no-index --find-links "$packages" dynamo-elector',
    "npm install dynamo-elector": 'npm install --offline "$packages"/*.tgz',
}


def line_with(beginning):
    lines = "".join(BLOCKS).replace("\\\n", "").splitlines()
    return next(line for line in lines if line.startswith(beginning)).removesuffix(" &")


def install_command(tool):
    """The manual's command for `pip` or `npm`, made to install the packages under test."""
    line = line_with(f"{tool} install")
    command = FROM_BUILT_PACKAGES.get(line, line)
    assert '"$packages"' in command, f"this would install from a registry: {command}"
    return command


def shell(line, folder, variables=os.environ):
    """Returns its output. `$packages` is the folder of the packages under test."""
    variables = dict(variables) | {"packages": str(Path(os.environ["PACKAGES"]).resolve())}
    done = subprocess.run(["sh", "-ec", line], cwd=folder, env=variables, capture_output=True, text=True)
    assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
    return done.stdout


def install(folder):
    """Into `python`, as for a Lambda, and `node_modules`."""
    (folder / "package.json").write_text("{}")
    shell(f"{sys.executable} -m {install_command('pip')} --target python", folder)
    shell(install_command("npm"), folder)
    return folder
