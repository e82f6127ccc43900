"""The built wheel in the forms in which applications are shipped. PACKAGES is the folder of packaging/build."""

import os
import platform
import shutil
import subprocess
import sys
import unittest
import zipfile
from pathlib import Path

from fleet import Fleet
from manual import SOURCES, install_command, shell


class Shipped(unittest.TestCase):
    def setUp(self):
        self.fleet = self.enterContext(Fleet(copies_clients=False))
        self.folder = self.fleet.replica("a")
        self.wheel = next(Path(os.environ["PACKAGES"]).glob(f"*linux*{platform.machine()}*.whl"))

    def first_lock(self, packages, before=""):
        """Returns the last line of the output. Nothing but `packages` has the client or the binary."""
        variables = self.fleet.variables | {"PATH": "/nowhere", "PYTHONPATH": str(self.folder / packages)}
        words = [sys.executable, "-S", "-c", f"{before}\n{SOURCES['first.py']}"]
        done = subprocess.run(words, env=variables, cwd=self.folder, capture_output=True, text=True)
        self.fleet.assert_nothing_is_left()
        return (done.stdout + done.stderr).splitlines()[-1]

    def unzip(self):
        """Like many tools that make or unpack a zip file, `zipfile` drops the permissions."""
        with zipfile.ZipFile(self.wheel) as wheel:
            wheel.extractall(self.folder / "python")
        binary = self.folder / "python/dynamo_elector/dynamo-elector"
        self.assertFalse(os.access(binary, os.X_OK))
        return binary

    def test_lambda_layer_and_copied_site_packages(self):
        shell(f"{sys.executable} -m {install_command('pip')} --target installed", self.folder)
        self.assertIn("dynamo-elector 0.", shell("installed/bin/dynamo-elector --version", self.folder))
        shutil.rmtree(self.folder / "installed/bin")
        packages = self.folder / "installed"
        places = ["opt/python/lib/python3.11/site-packages", "opt2/python", "usr/local/lib/python3/dist-packages"]
        for token, place in enumerate(places, 1):
            (self.folder / place).parent.mkdir(parents=True)
            packages = packages.rename(self.folder / place)
            self.assertEqual(self.first_lock(place), f"fencing token {token}")

    def test_zip_without_execute_permissions(self):
        binary = self.unzip()
        self.assertEqual(self.first_lock("python"), "fencing token 1")
        self.assertFalse(os.access(binary, os.X_OK), "the folder may be read-only")

    def test_import_from_a_zip(self):
        self.assertEqual(self.first_lock(self.wheel), "fencing token 1")

    def test_binary_for_another_platform_names_the_remedy(self):
        binary = self.unzip()
        binary.write_bytes(b"\xcf\xfa\xed\xfe is how a program for macOS begins")
        self.assertRegex(self.first_lock("python"), "ElectorError: .*Exec format error.*TMPDIR.*pip install --platform")
        binary.chmod(0o755)
        self.assertRegex(self.first_lock("python"), "ElectorError: .*Exec format error.*pip install --platform")

    def test_missing_binary_names_the_file_and_the_remedy(self):
        binary = self.unzip()
        binary.unlink()
        for system, remedy in [("linux", "ship the whole folder"), ("darwin", "cargo install"), ("win32", "WSL")]:
            pretend = f"import dynamo_elector, pkgutil, sys; sys.platform = '{system}'"
            self.assertRegex(self.first_lock("python", pretend), f"ElectorError: .*{binary}.*{remedy}")


if __name__ == "__main__":
    unittest.main()
