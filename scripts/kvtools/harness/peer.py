"""The servers that Kvorum is compared with."""

from pathlib import Path

from kvtools.harness.network import free_ports
from kvtools.harness.resp import Error
from kvtools.harness.server import Server


class Peer(Server):
    """Redis, Valkey or kvrocks on a free local port. Redis and Valkey store nothing unless a flag says so."""

    def __init__(self, program: str, directory: Path, name: str) -> None:
        super().__init__(directory, name, "127.0.0.1", free_ports(1)[0])
        self.program = program
        self.data.mkdir()

    def command(self) -> list[str]:
        files = ["--log-dir", str(self.data), "--pidfile", f"{self.data}/pid"] if self.program == "kvrocks" else ["--save", ""]
        return [self.program, "--bind", self.host, "--port", str(self.port), "--dir", str(self.data), *files]

    def is_ready(self) -> bool:
        reply = self.attempt("PING")
        return not isinstance(reply, Error) or reply.code == "NOAUTH"
