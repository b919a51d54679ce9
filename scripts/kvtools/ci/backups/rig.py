"""The nodes, the prefix and the commands of one backup scenario."""

import os
import subprocess
import tempfile
import time
from datetime import datetime

from kvtools.ci.backups.object_storage import BUCKET, KEY, SECRET, Proxy, Storage
from kvtools.harness.cluster import Cluster
from kvtools.harness.node import Node
from kvtools.harness.wait import until


def assert_no_secrets(text: str) -> None:
    assert not any(secret in text for secret in (KEY, SECRET, "X-Amz-")), "the output contains a secret"


class Rig:
    def __init__(self, cluster: Cluster, storage: Storage, prefix: str) -> None:
        self.cluster, self.storage, self.prefix = cluster, storage, prefix
        self.proxy, self.url = Proxy(storage), f"s3://{BUCKET}/{prefix}"
        # Every process inherits these, so none can reach another storage or use the developer's keys.
        for name in [name for name in os.environ if name.startswith(("AWS_", "AZURE_", "GOOGLE_", "KVORUM_"))]:
            del os.environ[name]
        os.environ.update(KVORUM_S3_ENDPOINT=self.proxy.url, AWS_ACCESS_KEY_ID=KEY, AWS_SECRET_ACCESS_KEY=SECRET)

    def spawn(self, *words: str) -> subprocess.Popen[bytes]:
        return subprocess.Popen([self.cluster.program, *words], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def output(self, *words: str, stdin: bytes = b"", error: str = "", env: dict[str, str] | None = None) -> bytes:
        """Runs a subcommand, which must succeed unless `error` has a part of the expected message."""
        done = subprocess.run([self.cluster.program, *words], input=stdin, capture_output=True, timeout=300, env=os.environ | (env or {}))
        text = (done.stdout[-4000:] + done.stderr).decode(errors="replace")
        assert (done.returncode != 0) == bool(error) and error in text, f"{words}: status {done.returncode}: {text}"
        assert_no_secrets(text)
        return done.stdout

    def call(self, node: Node, *words: str, stdin: bytes = b"") -> str:
        return self.output("cli", "--resp", node.resp, "-e", *words, stdin=stdin).decode().strip()

    def write_large(self, node: Node) -> str:
        """Stores a value that needs a multipart upload, and returns its digest."""
        self.call(node, "-x", "SET", "large", stdin=os.urandom(9 << 20))
        return self.call(node, "DIGEST", "large")

    def backup(self, node: Node, *flags: str, error: str = "", env: dict[str, str] | None = None) -> None:
        self.output("backup", self.url, "--http", node.http, *flags, error=error, env=env)

    def times(self) -> list[str]:
        return [line.split()[0] for line in self.output("backup", self.url, "--list").decode().splitlines()]

    def objects(self, kind: str) -> list[str]:
        return self.storage.names(f"{self.prefix}/{kind}")

    def files_of(self, page: str) -> set[str]:
        lines = self.storage.call("GET", page).body.decode().splitlines()
        return {f"{self.prefix}/files/{line.split()[2]}" for line in lines if line.startswith("file ")}

    def unlock(self) -> None:
        self.storage.call("DELETE", f"{self.prefix}/lock")

    def age_backups(self) -> None:
        """Waits until `--keep 1s` would delete all present backups. The storage's clock has whole seconds."""
        newest = datetime.fromisoformat(self.times()[-1]).timestamp()
        until("the backups have expired", 60, lambda: int(time.time()) > newest + 1)

    def restore_all(self) -> None:
        for taken in self.times():
            with tempfile.TemporaryDirectory(dir=self.cluster.directory) as data:
                self.output("restore", self.url, "--at", taken, "--data", data)

    def restored(self, *source: str, stdin: bytes = b"") -> Node:
        """Starts a node from a backup."""
        node = self.cluster.add()
        self.output("restore", *source, "--data", str(node.data), stdin=stdin)
        return node.start()
