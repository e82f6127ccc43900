"""Runs packaging/version, collect and publish with the real cargo, twine, npm, crane and gh, against stand-ins.

The clone and the built files are tiny, but have the names and the version lines of the real ones.
"""

import hashlib
import importlib
import io
import itertools
import json
import os
import re
import runpy
import shutil
import subprocess
import sys
import tarfile
import tempfile
import unittest
import zipfile
from pathlib import Path
from unittest import mock

from registries import Registries, digest

ROOT = Path(__file__).resolve().parents[2]
LINUX = {"x86_64": ("x64", "amd64"), "aarch64": ("arm64", "arm64")}
NPM_BINARIES = [f"dynamo-elector-{system}-{cpu}" for system in ["linux", "darwin"] for cpu in ["x64", "arm64"]]
REPOSITORY = "https://github.com/Owner/dynamo-elector"
#: The pages as RELEASING.md leaves them for a final version.
FINAL_PAGES = {
    "README.md": "cargo add dynamo-elector --features embedded\n",
    "CONTRIBUTING.md": "",
    "cli/README.md": "`cargo install --locked dynamo-elector-cli`\n",
    "clients/README.md": "`pip install dynamo-elector` or `npm install dynamo-elector`\n",
    "docs/guide.md": "",
    "docs/install.md": "cargo install --locked dynamo-elector-cli\n",
    "docs/node.md": "npm install dynamo-elector\n",
    "docs/python.md": "pip install dynamo-elector\n",
}


def tar(files, mode="w:gz"):
    with io.BytesIO() as buffer:
        with tarfile.open(fileobj=buffer, mode=mode) as archive:
            for name, content in files.items():
                content = content if isinstance(content, bytes) else json.dumps(content).encode()
                entry = tarfile.TarInfo(name)
                entry.size, entry.mode = len(content), 0o755
                archive.addfile(entry, io.BytesIO(content))
        return buffer.getvalue()


def write_wheel(folder, version, platform):
    with zipfile.ZipFile(folder / f"dynamo_elector-{version}-py3-none-{platform}.whl", "w") as wheel:
        metadata = f"Metadata-Version: 2.1\nName: dynamo-elector\nVersion: {version}\n"
        wheel.writestr(f"dynamo_elector-{version}.dist-info/METADATA", metadata)


def write_build(folder, processor, version, python_version):
    """What the workflow's job for Linux leaves. No two builds have the same archive."""
    cpu, architecture = LINUX[processor]
    folder.mkdir(parents=True)
    name, archive = f"dynamo-elector-{version}-{processor}-linux.tar.gz", tar({"share/doc/NOTICES": os.urandom(8)})
    (folder / name).write_bytes(archive)
    (folder / f"{name}.sha256").write_text(f"{hashlib.sha256(archive).hexdigest()}  {name}\n")
    for platform in ["any", f"manylinux2014_{processor}"]:
        write_wheel(folder, python_version, platform)
    client = {"name": "dynamo-elector", "optionalDependencies": dict.fromkeys(NPM_BINARIES, version)}
    for manifest in [client, {"name": f"dynamo-elector-linux-{cpu}"}]:
        package = tar({"package/package.json": manifest | {"version": version}, "package/dynamo-elector": b""})
        (folder / f"{manifest['name']}-{version}.tgz").write_bytes(package)
    layer = tar({"version": version}, mode="w")
    config = {"architecture": architecture, "os": "linux", "rootfs": {"type": "layers", "diff_ids": [digest(layer)]}}
    saved = [{"Config": "config.json", "RepoTags": ["dynamo-elector:latest"], "Layers": ["layer.tar"]}]
    image = tar({"manifest.json": saved, "config.json": config, "layer.tar": layer}, mode="w")
    (folder / f"image-{architecture}.tar").write_bytes(image)


def write_clone(clone):
    for script in [".ci/tool", "packaging/version", "packaging/collect", "packaging/publish"]:
        (clone / script).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / script, clone / script)
    shutil.copytree(ROOT / "packaging/tools", clone / "packaging/tools")
    # The tests begin before the first release, whichever version the project has reached.
    current = subprocess.check_output([ROOT / "packaging/version"], text=True).strip()
    manifest = (ROOT / "Cargo.toml").read_text().replace(f'{current}"', '0.1.0"')
    version = re.search(r"^version = .*", manifest, re.M)[0]
    requirement = re.search(r"^dynamo-elector = .*version.*", manifest, re.M)[0]
    shared = f'version.workspace = true\nedition = "2024"\nrepository = "{REPOSITORY}"\n'
    package = ('[package]\nname = "{}"\n' + shared).format
    workspace = f"[workspace]\nmembers = ['cli']\n[workspace.package]\n{version}\n[workspace.dependencies]\n"
    files = {"Cargo.toml": f"{package('dynamo-elector')}{workspace}{requirement}\n", "src/lib.rs": ""}
    files["cli/Cargo.toml"] = package("dynamo-elector-cli") + "[dependencies]\ndynamo-elector.workspace = true\n"
    files |= {"cli/src/lib.rs": "", "CHANGELOG.md": "## [Unreleased]\n\n- A change.\n"}
    for name, text in (files | FINAL_PAGES).items():
        (clone / name).parent.mkdir(parents=True, exist_ok=True)
        (clone / name).write_text(text)


def setUpModule():
    """The tests can install nothing, because they reach only the stand-ins."""
    for name in ["twine", "crane"] + ["gh"] * (not shutil.which("gh")):
        subprocess.run([ROOT / ".ci/tool", name], check=True, stdout=subprocess.DEVNULL)


class Release(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.clone, self.files = self.folder / "clone", self.folder / "release"
        write_clone(self.clone)
        (self.folder / "home").mkdir()
        self.registries = Registries(self.folder / "home")
        self.addCleanup(self.registries.close)
        self.addCleanup(lambda: self.assertEqual(self.registries.strays, []))
        for name in ["dynamo-elector", *NPM_BINARIES]:
            self.registries.reserve_npm_name(name)
        self.addresses, variables = self.registries.configure()
        kept = ["PATH", "HOME", "XDG_CACHE_HOME", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"]
        self.variables = {name: os.environ[name] for name in kept if name in os.environ} | variables
        self.variables["GITHUB_REPOSITORY"] = "Owner/dynamo-elector"

    def script(self, name, *arguments):
        words = [self.clone / "packaging" / name, *arguments]
        return subprocess.run(words, env=self.variables, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def publish(self, *options):
        return self.script("publish", self.files, "--registries", self.addresses, *options)

    def passes(self, done):
        self.assertEqual(done.returncode, 0, done.stdout)
        return done.stdout

    def fails(self, done, text):
        self.assertNotEqual(done.returncode, 0, done.stdout)
        self.assertIn(text, done.stdout)

    def prepare(self, version, python_version, processors):
        self.passes(self.script("version", version))
        self.passes(self.script("version", "--check", version))
        self.variables["GITHUB_REF"] = f"refs/tags/v{version}"
        built = Path(tempfile.mkdtemp(dir=self.folder))
        for processor in processors:
            write_build(built / f"linux-{processor}", processor, version, python_version)
        shutil.rmtree(self.files, ignore_errors=True)
        return self.script("collect", built, self.files)

    def test_release_that_fails_after_each_upload_publishes_everything_once(self):
        self.passes(self.prepare("0.1.0-rc.1", "0.1.0rc1", LINUX))
        archives = [f"dynamo-elector-0.1.0-rc.1-{processor}-linux.tar.gz" for processor in sorted(LINUX)]
        expected = [
            "crate dynamo-elector 0.1.0-rc.1",
            "crate dynamo-elector-cli 0.1.0-rc.1",
            "wheel dynamo_elector-0.1.0rc1-py3-none-manylinux2014_aarch64.whl",
            "wheel dynamo_elector-0.1.0rc1-py3-none-manylinux2014_x86_64.whl",
            "wheel dynamo_elector-0.1.0rc1-py3-none-any.whl",
            "npm dynamo-elector-linux-arm64 0.1.0-rc.1 as next",
            "npm dynamo-elector-linux-x64 0.1.0-rc.1 as next",
            "npm dynamo-elector 0.1.0-rc.1 as next",
            "image 0.1.0-rc.1-amd64",
            "image 0.1.0-rc.1-arm64",
            "image 0.1.0-rc.1",
            "draft v0.1.0-rc.1",
            *(f"asset {archive}{ending}" for archive in archives for ending in ["", ".sha256"]),
            "release v0.1.0-rc.1",
        ]
        self.assertEqual(self.passes(self.publish("--rehearse")).count("would publish: "), len(expected))
        self.assertEqual(self.registries.log, [])

        self.registries.loses_responses = True
        for count in range(1, len(expected) + 1):
            done = self.publish()
            self.assertEqual(self.registries.log, expected[:count], done.stdout)
            self.fails(done, "run this again")
        self.assertEqual(self.passes(self.publish()).count("exists: "), len(expected))
        self.assertEqual(self.registries.log, expected)

        (release,) = self.registries.releases
        self.assertEqual((release["draft"], release["prerelease"]), (False, True))
        images = json.loads(self.registries.manifests["0.1.0-rc.1"])["manifests"]
        self.assertEqual([image["platform"]["architecture"] for image in images], ["amd64", "arm64"])

    def test_release_goes_without_platforms_that_were_not_built(self):
        self.fails(self.prepare("0.2.0", "0.2.0", ["aarch64"]), "no folder linux-x86_64")
        self.assertEqual(self.passes(self.prepare("0.2.0", "0.2.0", ["x86_64"])).count("goes without it"), 3)
        self.passes(self.publish())
        self.assertEqual(len(self.registries.log), 12, self.registries.log)
        self.assertEqual(self.registries.npm["dynamo-elector"]["dist-tags"], {"latest": "0.2.0"})
        client = self.registries.npm["dynamo-elector"]["versions"]["0.2.0"]
        self.assertEqual(client["optionalDependencies"], {"dynamo-elector-linux-x64": "0.2.0"})
        self.assertEqual(client["repository"]["url"], "git+https://github.com/Owner/dynamo-elector.git")
        self.assertEqual(self.registries.crates["dynamo-elector-cli"][0]["deps"][0]["req"], "=0.2.0")
        self.assertFalse(self.registries.releases[0]["prerelease"])

        # A new build changes nothing that is public.
        self.passes(self.prepare("0.2.0", "0.2.0", ["x86_64"]))
        self.assertEqual(self.passes(self.publish()).count("exists: "), 12)

    def test_draft_keeps_no_archive_of_an_earlier_build(self):
        self.passes(self.prepare("0.2.0", "0.2.0", ["x86_64"]))
        self.registries.broken = ".sha256"
        self.fails(self.publish("--only", "github"), "can't publish dynamo-elector-0.2.0-x86_64-linux.tar.gz.sha256")
        self.registries.broken = None
        self.passes(self.prepare("0.2.0", "0.2.0", ["x86_64"]))
        self.passes(self.publish("--only", "github"))
        (release,) = self.registries.releases
        expected = [(file.name, digest(file.read_bytes())) for file in sorted(self.files.glob("*.tar.gz*"))]
        self.assertEqual([(asset["name"], asset["digest"]) for asset in release["assets"]], expected)

    def test_failed_check_stops_the_release_before_the_first_upload(self):
        self.passes(self.prepare("0.2.0", "0.2.0", ["x86_64"]))
        for self.registries.broken in ["/index/", "/simple/", "/npm/", "/tags/list", "/releases"]:
            self.fails(self.publish(), "publish: ")
        self.registries.broken = None
        del self.registries.npm["dynamo-elector-linux-x64"]
        self.fails(self.publish(), "npm has no package dynamo-elector-linux-x64")
        self.variables["GITHUB_REF"] = "refs/heads/main"
        self.fails(self.publish(), "only the workflow of the tag v0.2.0 publishes")
        self.passes(self.script("version", "0.3.0"))
        self.fails(self.publish("--rehearse"), "has no file dynamo_elector-0.3.0-")
        self.assertEqual(self.registries.log, [])

    def test_first_release_keeps_what_the_changelog_offers(self) -> None:
        changelog = self.clone / "CHANGELOG.md"
        notice = "No version is published yet. The first will be 0.1.0."
        changelog.write_text(f"# Changelog\n\n{notice}\n\n## [Unreleased]\n\n- A feature.\n")

        for version in ["0.1.0-rc.1", "0.1.0-rc.2", "0.1.0", "0.1.0", "0.1.1"]:
            self.passes(self.script("version", version))
            self.passes(self.script("version", "--check", version))

        paragraphs = re.sub(r" - \d{4}-\d\d-\d\d", "", changelog.read_text()).split("\n\n")
        self.assertEqual(paragraphs, ["# Changelog", "## [Unreleased]", "## [0.1.1]", "## [0.1.0]", "- A feature.\n"])

    def test_final_version_is_refused_while_a_page_predates_the_registries(self):
        self.passes(self.script("version", "0.1.0"))
        for page, line in [
            ("README.md", "**Nothing has run on a Mac yet, and no package is published.**"),
            ("README.md", "In your own project, add the crate by the path of your clone."),
            ("CONTRIBUTING.md", "No version is published yet, but people may have built earlier commits."),
            ("docs/guide.md", "cargo add dynamo-elector --path ../dynamo-elector --features embedded"),
            ("docs/install.md", "The [Rust guide](guide.md) adds the crate from your clone."),
            ("docs/node.md", "The package is not published yet."),
            ("docs/node.md", 'npm install --offline "$packages"/*.tgz'),
            ("docs/python.md", "The package is not on PyPI yet."),
            ("src/lib.rs", "//! cargo add dynamo-elector --path ../dynamo-elector"),
        ]:
            with self.subTest(line):
                file = self.clone / page
                final = file.read_text()
                file.write_text(f"{line}\n{final}")

                done = self.script("version", "--check", "0.1.0")
                file.write_text(final)

                self.fails(done, f"{page}:1:{line}")

    def test_final_version_is_refused_while_a_page_lacks_its_install_command(self):
        self.passes(self.script("version", "0.1.0"))
        (self.clone / "cli/README.md").write_text("# The command line\n")

        done = self.script("version", "--check", "0.1.0")

        self.fails(done, "cli/README.md lacks: cargo install --locked dynamo-elector-cli")

    def test_prerelease_may_install_from_a_clone(self):
        (self.clone / "README.md").write_text("cargo add dynamo-elector --path ../dynamo-elector\n")
        self.passes(self.script("version", "0.1.0-rc.1"))

        self.passes(self.script("version", "--check", "0.1.0-rc.1"))

    def test_version_is_refused_without_a_repository(self):
        self.passes(self.script("version", "0.1.0-rc.1"))
        for name in ["cli/Cargo.toml", "Cargo.toml"]:
            manifest = self.clone / name
            manifest.write_text(re.sub(r"repository = .*\n", "", manifest.read_text()))

            self.fails(self.script("version", "--check", "0.1.0-rc.1"), f"version: {name} has no line repository")

    def test_version_never_goes_down(self):
        self.fails(self.script("version", "0.0.9"), "lower than the current version")

        rising = ["90.9.0-alpha.2", "90.9.0-beta.1", "90.9.0-rc.9", "90.9.0-rc.10", "90.9.0", "90.10.0-rc.1", "90.10.0"]
        for lower, current in itertools.pairwise(rising):
            self.passes(self.script("version", current))
            changelog = (self.clone / "CHANGELOG.md").read_text()

            self.fails(self.script("version", lower), f"{lower} is lower than the current version {current}")

            self.assertEqual(self.passes(self.script("version")).strip(), current)
            self.assertEqual((self.clone / "CHANGELOG.md").read_text(), changelog)

    def test_tool_with_a_wrong_hash_is_not_installed(self):
        with zipfile.ZipFile(self.folder / "twine-1.0-py3-none-any.whl", "w") as wheel:
            wheel.writestr("twine-1.0.dist-info/METADATA", "Metadata-Version: 2.1\nName: twine\nVersion: 1.0\n")
            wheel.writestr("twine-1.0.dist-info/WHEEL", "Wheel-Version: 1.0\n")
        (self.clone / "packaging/tools/twine.txt").write_text(f"twine==1.0 --hash=sha256:{'0' * 64}\n")
        cache = self.folder / "cache"
        self.variables |= {"XDG_CACHE_HOME": str(cache), "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(self.folder)}

        self.fails(self.script("../.ci/tool", "twine"), "DO NOT MATCH THE HASHES")

        self.assertEqual(list(cache.glob("dynamo-elector/tools/*/installed")), [])

    def test_build_refuses_an_old_python_before_it_compiles(self):
        tools = self.folder / "tools"
        tools.mkdir()
        (tools / "rustup").write_text("#!/bin/sh\necho the compilation begins >&2; exit 1\n")
        (tools / "rustup").chmod(0o755)
        self.variables |= {"PATH": f"{tools}:{self.variables['PATH']}", "PYTHONPATH": str(tools)}

        (tools / "sitecustomize.py").write_text("import sys; sys.version_info = (3, 14, 8)")
        refused = self.script(ROOT / "packaging/build")
        self.fails(refused, "needs Python 3.15 or later")
        self.assertNotIn("the compilation begins", refused.stdout)

        (tools / "sitecustomize.py").write_text("import sys; sys.version_info = (3, 15)")
        self.fails(self.script(ROOT / "packaging/build"), "the compilation begins")

    def test_version_must_suit_all_registries(self):
        before = self.passes(self.script("version"))
        for version in ["v0.2.0", "0.2", "0.2.0-1", "0.2.0-rc1", "0.2.0-nightly.1", "0.2.0+build", "0.02.0", ""]:
            self.fails(self.script("version", version), "not valid in all registries")
        self.assertEqual(self.passes(self.script("version")), before)
        self.fails(self.script("version", "--check", before.strip()), "no dated section")
        self.fails(self.script("version", "--check", "99.0.0"), f"Cargo.toml has {before.strip()}")


class PackagePages(unittest.TestCase):
    """Runs packaging/pack on the real clients, with a stand-in for the binary."""

    def pack(self, manifest):
        """Returns the METADATA of each wheel, and the README of each npm package."""
        clone = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for folder in [".ci", "clients", "packaging"]:
            shutil.copytree(ROOT / folder, clone / folder)
        (clone / "Cargo.toml").write_text(manifest)
        words = [clone / "packaging/pack", clone / "out", "macos-aarch64", shutil.which("true"), ROOT / "LICENSE-MIT"]
        done = subprocess.run(words, text=True, capture_output=True)
        self.assertEqual(done.returncode, 0, done.stderr)

        wheel_pages, npm_pages = [], []
        for file in clone.glob("out/*.whl"):
            with zipfile.ZipFile(file) as wheel:
                wheel_pages.append(wheel.read("dynamo_elector-0.1.0rc1.dist-info/METADATA").decode())
        for file in clone.glob("out/*.tgz"):
            with tarfile.open(file) as package:
                npm_pages.append(package.extractfile("package/README.md").read().decode())
        self.assertEqual((len(wheel_pages), len(npm_pages)), (2, 2))
        return wheel_pages, npm_pages

    def test_pages_link_to_the_manual_of_their_version(self):
        wheel_pages, npm_pages = self.pack(f'repository = "{REPOSITORY}.git"\nversion = "0.1.0-rc.1"\n')

        for page in wheel_pages:
            self.assertIn(f"Project-URL: Repository, {REPOSITORY}\n", page)
        for page in wheel_pages + npm_pages:
            self.assertIn(f"]({REPOSITORY}/blob/v0.1.0-rc.1/docs/python.md)", page)
            self.assertNotRegex(page, r"\]\((?!https://)")

    def test_pages_have_no_dead_links_without_a_repository(self):
        wheel_pages, npm_pages = self.pack('version = "0.1.0-rc.1"\n')

        for page in wheel_pages + npm_pages:
            self.assertIn("(`docs/python.md` in the project's source)", page)
            self.assertNotIn("](", page)
            self.assertNotIn("Project-URL", page)


class InstallCommands(unittest.TestCase):
    """The checks before a release follow pages that name a version which the registries don't have yet."""

    def test_new_project_takes_the_crate_from_the_clone(self):
        from_clone = runpy.run_path(str(ROOT / ".ci/new-project"))["from_clone"]
        expected = "cargo add dynamo-elector --path ../dynamo-elector --features embedded\n"

        self.assertEqual(from_clone("cargo add dynamo-elector --features embedded\n"), expected)
        self.assertEqual(from_clone(expected), expected)

    def test_clients_are_installed_from_the_built_packages(self):
        self.enterContext(mock.patch.dict(os.environ, PROGRAM="none"))
        self.enterContext(mock.patch("sys.path", [str(ROOT / "clients/tests"), *sys.path]))
        manual = importlib.import_module("manual")

        for tool in ["pip", "npm"]:
            with mock.patch("manual.BLOCKS", [f"{tool} install dynamo-elector\n"]):
                self.assertIn('"$packages"', manual.install_command(tool))
            with mock.patch("manual.BLOCKS", [f"{tool} install --force dynamo-elector\n"]):
                self.assertRaisesRegex(AssertionError, "from a registry", manual.install_command, tool)


if __name__ == "__main__":
    unittest.main()
