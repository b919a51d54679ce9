"""Runs and ends other programs."""

import os
import signal
import subprocess
from contextlib import suppress
from typing import Any


def run(*words: object, check: bool = True, timeout: float = 150, **options: Any) -> str:
    """Runs a program and returns its standard output. With `check`, it must succeed."""
    command = [str(word) for word in words]
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | options
    done = subprocess.run(command, text=True, timeout=timeout, **options)
    if check and done.returncode != 0:
        raise AssertionError(f"{' '.join(command)}: exit status {done.returncode}: {done.stdout[-3000:]}{(done.stderr or '')[-3000:]}")
    return str(done.stdout)


def kill(process: subprocess.Popen[Any]) -> None:
    process.kill()
    process.wait()


def kill_group(process: subprocess.Popen[Any]) -> None:
    """Kills the leader of a process group together with its children."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
