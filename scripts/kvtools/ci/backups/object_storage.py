"""Runs SeaweedFS on loopback, and a proxy in front of it that injects faults."""

import json
import shutil
import ssl
import subprocess
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import quote

from kvtools.harness.network import free_ports
from kvtools.harness.wait import until
from kvtools.harness.web import Request, Response

KEY, SECRET, BUCKET = "test-access-key", "test/secret+key", "bucket"


class Storage:
    """SeaweedFS with one bucket. Tests inspect and damage objects through its file API, which needs no signature."""

    def __init__(self, directory: Path) -> None:
        names = [f"{service}.{port}" for service in ("master", "volume", "filer", "s3") for port in ("port", "port.grpc")]
        self.ports = dict(zip(names, free_ports(len(names))))
        identity = {"name": "test", "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Read", "Write", "List"]}
        (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        words = [
            str(shutil.which("weed")), "-logtostderr", "server", f"-dir={directory}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1",
            "-master.telemetry=false", "-master.peers=none", "-volume.max=30", "-volume.minFreeSpace=0",
            "-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", f"-s3.localSocket={directory}/s3.sock", f"-filer.localSocket={directory}/filer.sock",
            *(f"-{name}={port}" for name, port in self.ports.items()),
        ]
        self.log = directory / "log"
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(words, cwd=directory, env={"HOME": str(directory)}, stdout=log, stderr=log)

    def address(self, service: str) -> str:
        return f"127.0.0.1:{self.ports[f'{service}.port']}"

    def wait(self) -> None:
        def is_ready() -> bool:
            assert self.process.poll() is None, self.log.read_text()[-2000:]
            try:
                Request(self.address("s3"), "GET", "/status").send()
                return self.call("PUT", "ready", b"x" * 5000).status < 300
            except OSError:
                return False
        until("SeaweedFS is ready", 180, is_ready, every=0.2)

    def call(self, method: str, name: str, body: bytes = b"") -> Response:
        path = f"/buckets/{BUCKET}/{quote(name)}?limit=10000"
        return Request(self.address("filer"), method, path, body, {"Accept": "application/json"}).send()

    def names(self, directory: str) -> list[str]:
        response = self.call("GET", f"{directory}/")
        entries = None if response.status == 404 else json.loads(response.body)["Entries"]
        return sorted(entry["FullPath"].removeprefix(f"/buckets/{BUCKET}/") for entry in entries or [])


# Produces the response to a request, or `None` to close the connection without one.
Rule = Callable[[Request], Response | None]


class Proxy(ThreadingHTTPServer):
    def __init__(self, storage: Storage | None, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.upstream = storage.address("s3") if storage else ""
        self.rule: Rule = Request.send
        self.uploaded = 0
        self.tunnels: list[str] = []
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    server: Proxy
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        try:
            super().handle()
        except ConnectionError:
            pass  # Tests kill clients on purpose.

    def forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.server.uploaded += len(body)
        response = self.server.rule(Request(self.server.upstream, self.command, self.path, body, dict(self.headers)))
        if response is None:
            self.close_connection = True
            return
        self.send_response_only(response.status)
        for name, value in (response.headers | {"content-length": str(len(response.body))}).items():
            if name != "transfer-encoding":
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(response.body)

    def do_CONNECT(self) -> None:
        """Acts as an HTTP proxy whose every tunnel leads to this server."""
        self.server.tunnels.append(self.path)
        self.send_response_only(200)
        self.end_headers()

    do_GET = do_PUT = do_POST = do_DELETE = forward
