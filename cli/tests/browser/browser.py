"""Chromium for tests, by the WebDriver protocol, and the small helpers that such tests share."""
import base64
import json
import os
import shutil
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

# Chromium's engine without toolbars, which take most of the processor time. Debian's start script would leave it running.
HEADLESS_SHELL = "/usr/lib/chromium/chromium-headless-shell"


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return listener.getsockname()[1]


def request(url: str, body: object = None, method: str | None = None, **headers: str) -> dict:
    data = None if body is None else json.dumps(body).encode()
    try:
        with urllib.request.urlopen(urllib.request.Request(url, data, headers, method=method), timeout=20) as response:
            return json.loads(response.read() or "null")
    except urllib.error.HTTPError as error:
        if error.code == 503:
            return json.loads(error.read())
        raise


def wait_for(what: str, condition, seconds: int = 30):
    """Returns the first result that is true."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            sys.exit(f"{what}: not in {seconds} s")
        time.sleep(0.1)
    return result


class Browser:
    """Pages in Chromium. `place` is a folder for its profile."""

    session = ""
    present_tab = ""

    def __init__(self, place: Path, logs_requests: bool = False) -> None:
        self.port = free_port()
        words, environment = ["chromedriver", f"--port={self.port}"], {**os.environ, "TMPDIR": str(place)}
        self.driver = subprocess.Popen(words, stdout=subprocess.DEVNULL, env=environment)
        arguments = ["--headless", "--disable-gpu", "--no-first-run", "--disable-background-networking"]
        arguments += ["--disable-component-update", "--disable-sync"]
        # The bars of leases would be drawn 60 times a second, and each page would start a process.
        arguments += ["--force-prefers-reduced-motion", "--process-per-site"]
        if os.geteuid() == 0:  # it does not start otherwise
            arguments.append("--no-sandbox")
        options = {"binary": shutil.which(HEADLESS_SHELL) or shutil.which("chromium"), "args": arguments}
        logs = {"browser": "ALL", "performance": "ALL" if logs_requests else "OFF"}
        wait_for("chromedriver", lambda: self.is_ready())
        wanted = {"goog:chromeOptions": options, "goog:loggingPrefs": logs}
        started = self.call("session", {"capabilities": {"alwaysMatch": wanted}})
        self.session = f"session/{started['sessionId']}/"

    def is_ready(self) -> bool:
        try:
            return request(f"http://127.0.0.1:{self.port}/status")["value"]["ready"]
        except OSError:
            return False

    def call(self, path: str, body: dict) -> dict:
        return request(f"http://127.0.0.1:{self.port}/{self.session}{path}", body)["value"]

    def close(self) -> None:
        request(f"http://127.0.0.1:{self.port}/{self.session[:-1]}", method="DELETE")
        self.driver.kill()

    def switch_to(self, tab: str) -> None:
        if tab != self.present_tab:
            self.call("window", {"handle": tab})
            self.present_tab = tab

    def run(self, tab: str, script: str, *arguments: object) -> object:
        self.switch_to(tab)
        return self.call("execute/sync", {"script": script, "args": list(arguments)})

    def open(self, url: str, kind: str = "tab") -> str:
        """A page in the background is hidden if it is a `tab`, and not if it is a `window`."""
        tab = self.call("window/new", {"type": kind})["handle"]
        self.go(tab, url)
        return tab

    def go(self, tab: str, url: str) -> None:
        self.switch_to(tab)
        self.call("url", {"url": url})

    def close_tab(self, tab: str) -> None:
        self.switch_to(tab)
        others = request(f"http://127.0.0.1:{self.port}/{self.session}window", method="DELETE")["value"]
        self.switch_to(others[0])

    def text(self, tab: str, selector: str = "main") -> str:
        """The text of all elements that match."""
        script = "return [...document.querySelectorAll(arguments[0])].map((place) => place.textContent).join(' ')"
        return self.run(tab, script, selector)

    def count(self, tab: str, selector: str) -> int:
        return self.run(tab, "return document.querySelectorAll(arguments[0]).length", selector)

    def centre(self, tab: str, selector: str) -> list[int]:
        """Where an element is in the window."""
        script = """const { x, y, width, height } = document.querySelector(arguments[0]).getBoundingClientRect();
            return [Math.round(x + width / 2), Math.round(y + height / 2)]"""
        return self.run(tab, script, selector)

    def mouse(self, *actions: dict) -> None:
        self.call("actions", {"actions": [{"type": "pointer", "id": "mouse", "actions": list(actions)}]})

    def tool(self, command: str, **parameters: object) -> dict:
        """A command of the browser's own protocol, for the present tab."""
        return self.call("goog/cdp/execute", {"cmd": command, "params": parameters})

    def look(self, width: int, height: int, scheme: str) -> None:
        """Sets the size of the present tab, and `light` or `dark`."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 500}
        self.tool("Emulation.setDeviceMetricsOverride", **size)
        self.tool("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def press(self, *keys: str) -> None:
        actions = [{"type": kind, "value": key} for key in keys for kind in ("keyDown", "keyUp")]
        self.call("actions", {"actions": [{"type": "key", "id": "keyboard", "actions": actions}]})

    def picture(self, file: Path) -> None:
        file.write_bytes(base64.b64decode(self.tool("Page.captureScreenshot", format="png")["data"]))

    def log(self, kind: str) -> list[dict]:
        """What has been logged since the last call: `browser` for the console, `performance` for requests."""
        return self.call("se/log", {"type": kind})
