"""The entry point of the image for users of Redis ignored variables that set a password, which left the server open."""

import subprocess
from pathlib import Path

import pytest

from kvtools.harness.paths import ROOT


@pytest.fixture
def programs(tmp_path: Path) -> Path:
    """Returns a directory of programs that print how they were started, by a user other than root."""
    scripts = dict.fromkeys(("redis-server", "valkey-server", "redis-cli"), 'umask; printf "%s\\n" "$@"') | {"id": "echo 999"}
    for name, script in scripts.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    return tmp_path


def start(programs: Path, *command: str, **variables: str) -> subprocess.CompletedProcess[str]:
    words = [str(Path(ROOT, "packaging/image/docker-entrypoint.sh")), *command]
    return subprocess.run(words, env={"PATH": str(programs), **variables}, cwd=programs, umask=0o022, capture_output=True, text=True)


def arguments(programs: Path, *command: str, **variables: str) -> list[str]:
    return start(programs, *command, **variables).stdout.split()[1:]


@pytest.mark.parametrize("variable", ["VALKEY_EXTRA_FLAGS", "REDIS_EXTRA_FLAGS", "REDIS_ARGS"])
def test_the_flags_of_a_variable_follow_those_of_the_server(programs: Path, variable: str) -> None:
    variables = {variable: "--requirepass *"}
    for command in ([], ["valkey-server"], [str(programs / "redis-server")]):
        assert arguments(programs, *command, "--port", "1", **variables) == ["--port", "1", "--requirepass", "*"]

    assert arguments(programs, "redis-cli", "ping", **variables) == ["ping"]


@pytest.mark.parametrize("variable", ["REDIS_PASSWORD", "REDIS_PASSWORD_FILE", "VALKEY_PASSWORD", "VALKEY_PASSWORD_FILE", "REDIS_ACLFILE", "VALKEY_ACLFILE"])
def test_a_password_that_nothing_reads_stops_the_start(programs: Path, variable: str) -> None:
    for words, flags in (((), ""), (("--appendonly", "yes"), ""), ((), "--maxmemory 1gb")):
        refused = start(programs, "redis-server", *words, VALKEY_EXTRA_FLAGS=flags, **{variable: "secret"})
        assert (refused.returncode, refused.stdout) == (1, ""), (words, flags)
        assert "--requirepass" in refused.stderr

    for accepted in (["--save", "1", "--requirepass", "secret"], ["/etc/redis.conf"], ["--aclfile", "users.acl"]):
        assert arguments(programs, *accepted, **{variable: "secret"}) == accepted


def test_a_request_for_tls_that_nothing_reads_stops_the_start(programs: Path) -> None:
    assert start(programs, "redis-server", REDIS_TLS_ENABLED="yes").returncode == 1
    assert arguments(programs, "--tls-port", "1", REDIS_TLS_ENABLED="yes") == ["--tls-port", "1"]
    assert start(programs, "redis-server", REDIS_TLS_ENABLED="no").returncode == 0


def test_the_files_of_the_server_are_private(programs: Path) -> None:
    assert start(programs, "redis-server").stdout.split() == ["0077"]
