"""Runs the examples of pages of the manual. Arguments: KVORUM NODE_MODULES [PAGE…]

Each page gets an empty directory, one shell and one Python namespace. Its port numbers are replaced with free ones.
"""

import contextlib
import io
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, NoReturn

from kvtools.ci.backups.imitation import Imitation
from kvtools.ci.backups.object_storage import BUCKET, KEY, SECRET, Proxy
from kvtools.ci.manual.pages import Example, examples, matches
from kvtools.harness.checks import Checks
from kvtools.harness.network import free_ports
from kvtools.harness.paths import ROOT
from kvtools.harness.processes import kill_group

PAGES = ["README.md", "docs/guide/tutorial.md", "docs/guide/clients.md", "docs/guide/documents.md", "docs/guide/import-export.md", "docs/guide/migrating.md", "docs/operations/production.md", "docs/operations/regions.md"]
# The limit for one example. It only ends a hang.
TIMEOUT_SECONDS = 180
POLL_SECONDS = 0.2
PORT = re.compile(r"\b(?:[678]37\d|9090)\b")
# The shell's report of a killed background job, which the pages leave out.
JOB_NOTICE = re.compile(r"^\w+: line \d+: +\d+ Killed .*\n", re.MULTILINE)
# The output of a subcommand that runs before the nodes have formed their cluster.
TOO_EARLY = re.compile(r"^kvorum: .*Connection refused|^  start the other nodes", re.MULTILINE)

# Makes the clients print what they print on a terminal, and moves the default ports.
PRELUDE = """
redis-cli() { command redis-cli --no-raw -p 6379 "$@"; }
curl() { command curl --no-progress-meter --noproxy '*' "$@"; }
await_ready() { curl -fs --retry 120 --retry-delay 1 --retry-all-errors "http://127.0.0.1:$1/readyz"; }
export KVORUM_RESP=127.0.0.1:6379 KVORUM_HTTP=127.0.0.1:8379 KVORUM_MEMORY=256MiB
"""
# The program is already built, and other stages run the tests.
SUBSTITUTES = {"cargo run --release": "kvorum & disown; await_ready 8379", "cargo test --workspace": "true"}


class Timeout(BaseException):
    """Not an `Exception`, so that an example cannot catch it."""


class Sandbox:
    """The directory, ports and interpreters in which the examples of one page run."""

    def __init__(self, directory: Path, kvorum: Path, node_modules: Path) -> None:
        self.directory = directory
        self.ports: dict[str, str] = defaultdict(lambda: str(free_ports(1)[0]))
        self.globals: dict[str, Any] = {}
        self.commands = 0
        for name in ("bin", "work"):
            (directory / name).mkdir()
        (directory / "bin/kvorum").symlink_to(kvorum)
        (directory / "node_modules").symlink_to(node_modules)
        env = {name: value for name, value in os.environ.items() if not name.startswith(("KVORUM", "REDISCLI", "AWS_"))}
        env["PATH"] = f"{directory / 'bin'}:{env['PATH']}"
        self.shell = subprocess.Popen(["bash"], cwd=directory / "work", env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True)
        self.run_shell(self.with_free_ports(PRELUDE))

    def close(self) -> None:
        """Kills the shell and the nodes that it has started."""
        kill_group(self.shell)

    def with_free_ports(self, text: str) -> str:
        return PORT.sub(lambda port: self.ports[port[0]], text)

    def run_shell(self, code: str) -> tuple[bool, str]:
        assert self.shell.stdin and self.shell.stdout
        # Each command has its own file, because a background job keeps writing to it.
        self.commands += 1
        output = self.directory / f"{self.commands}.out"
        self.shell.stdin.write(f"eval {shlex.quote(code)} >{shlex.quote(str(output))} 2>&1 </dev/null; echo $?\n")
        self.shell.stdin.flush()
        succeeded = self.shell.stdout.readline() == "0\n"
        return succeeded, JOB_NOTICE.sub("", output.read_text(errors="replace"))

    def run_python(self, code: str, mode: str) -> tuple[bool, str]:
        with contextlib.redirect_stdout(io.StringIO()) as output:
            try:
                exec(compile(code, "<example>", mode), self.globals)
            except Exception:
                return False, traceback.format_exc()
        return True, output.getvalue()

    def run(self, example: Example) -> tuple[bool, str]:
        """Returns whether the example succeeded, and its output."""
        if example.language == "shell":
            return self.run_shell(self.with_free_ports(SUBSTITUTES.get(example.code.split("#")[0].strip(), example.code)))
        code = self.with_free_ports(example.code)
        if example.language == "js":
            (self.directory / "example.mjs").write_text(code)
            return self.run_shell("node ../example.mjs")
        return self.run_python(code, "single" if example.language == "pycon" else "exec")

    def check(self, example: Example) -> str | None:
        """Runs an example, and returns what is wrong with it."""
        shown = self.with_free_ports(example.output or "")
        printed = ""
        signal.alarm(TIMEOUT_SECONDS)
        try:
            while True:
                succeeded, printed = self.run(example)
                if example.output is None and TOO_EARLY.search(printed):
                    return f"the example does not wait for its nodes:\n{printed}"
                if (succeeded or shown) and (example.output is None or matches(shown, printed)):
                    return None
                # The status changes by itself, so wait for the one on the page. A busy machine can cause TRYAGAIN.
                if not example.code.startswith("kvorum cluster status") and not printed.startswith(("(error) TRYAGAIN", "TRYAGAIN")):
                    return f"the page shows:\n{shown}\nthe example printed{'' if succeeded else ', and failed'}:\n{printed}"
                time.sleep(POLL_SECONDS)
        except Timeout:
            return f"the page shows:\n{shown}\nthe last output within {TIMEOUT_SECONDS} s was:\n{printed}"
        finally:
            signal.alarm(0)

    def logs(self) -> str:
        """Returns the last lines that each node has logged."""
        files = [*self.directory.glob("*.out"), *self.directory.glob("work/*.log")]
        texts = [file.read_text(errors="replace").splitlines() for file in sorted(files)]
        return "\n\n".join("\n".join(lines[-15:]) for lines in texts if any(line.startswith(("kvorum ", "kvorum:")) for line in lines))


def examples_of(page: str) -> Iterator[Example]:
    """Yields the examples of a page, with the setup that it refers to. Steps that are not on the page have line 0."""
    if page == "docs/guide/clients.md":
        cluster = (ROOT / "README.md").read_text().split("\n## A cluster of three\n")[1].split("**Kill a node.**")[0]
        for example in examples(cluster):
            yield replace(example, line=0)
    if page == "docs/operations/production.md":
        storage = Proxy(None)
        storage.rule = Imitation(f"/{BUCKET}")
        yield Example(0, "shell", f"export AWS_ENDPOINT_URL={storage.url} AWS_ACCESS_KEY_ID={KEY} AWS_SECRET_ACCESS_KEY={SECRET}", "")
        yield Example(0, "shell", f"cp {shlex.quote(str(ROOT))}/ops/alerts.yml .", "")
    yield from examples((ROOT / page).read_text())
    if page == "docs/guide/clients.md":
        # The recipes must keep their promise when the node that executed a write is lost.
        yield Example(0, "shell", "kvorum cluster may-stop n1 --wait 120 --http 127.0.0.1:8371 && kill -9 $n1", None)
        yield Example(0, "pycon", 'execute("INCRBY", "balance", 100, request_id=payment)', "100")
        yield Example(0, "pycon", 'update("balance", lambda old: int(old) + 1)', "101")


def on_alarm(*_: object) -> NoReturn:
    raise Timeout


def main() -> None:
    kvorum, node_modules = (Path(argument).resolve(strict=True) for argument in sys.argv[1:3])
    signal.signal(signal.SIGALRM, on_alarm)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    checks = Checks()
    for page in sys.argv[3:] or PAGES:
        with (
            tempfile.TemporaryDirectory(prefix="kvorum-manual-", ignore_cleanup_errors=True) as directory,
            contextlib.closing(Sandbox(Path(directory), kvorum, node_modules)) as sandbox,
        ):
            for example in examples_of(page):
                if problem := sandbox.check(example):
                    print(f"FAILED: {page}:{example.line}: {example.code.splitlines()[0]}\n{problem}\n{sandbox.logs()}", flush=True)
                    checks.count(False)
                    # The remaining examples depend on this one.
                    break
                checks.count(True)
    checks.finish()


if __name__ == "__main__":
    main()
