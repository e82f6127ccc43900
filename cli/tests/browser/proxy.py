"""A real nginx in front of the pages."""
import subprocess
from pathlib import Path

from browser import free_port, wait_for
from fleet import ask

# `/` has the defaults. `/buffered/` stands for a proxy that holds streams back, whatever their headers say.
CONFIG = """
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
  access_log off;
  client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi;
  uwsgi_temp_path uwsgi; scgi_temp_path scgi;
  server {{
    listen {address};
    location / {{ proxy_pass {server}; }}
    location /buffered/ {{ proxy_pass {server}/; proxy_ignore_headers X-Accel-Buffering; }}
  }}
}}
"""


class Proxy:
    """`server` is the URL of a sidecar."""

    def __init__(self, place: Path, server: str) -> None:
        address = f"127.0.0.1:{free_port()}"
        (place / "nginx.conf").write_text(CONFIG.format(address=address, server=server))
        self.process = subprocess.Popen(["nginx", "-p", place, "-c", "nginx.conf", "-e", "stderr"])
        self.url = f"http://{address}"
        wait_for("nginx", lambda: ask(f"{self.url}/v1/elections"))

    def close(self) -> None:
        self.process.kill()
        self.process.wait()
