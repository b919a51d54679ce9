"""Stops a real Redis, and starts Kvorum with its command line, its configuration and its files."""

import os
import subprocess
from pathlib import Path

from kvtools.ci.transfer.data import fill
from kvtools.ci.transfer.rig import Client, Rig, assert_contents, contents
from kvtools.harness.network import free_ports
from kvtools.harness.processes import kill, run
from kvtools.harness.wait import until


def stock_configuration(rig: Rig) -> Path:
    """Returns the redis.conf that comes with the peer."""
    if rig.peer == "redis-7":
        run("apt-get", "download", "redis-server", cwd=rig.directory)
        run("dpkg", "-x", *rig.directory.glob("*.deb"), rig.directory)
        text = (rig.directory / "etc/redis/redis.conf").read_text()
    else:
        text = "".join(path.read_text() for path in Path(rig.peer_program).parents[1].glob("etc/redis.conf"))

    # Redis uses these paths as soon as it reads them, even if an option overrides them.
    path = rig.directory / "redis.conf"
    path.write_text("\n".join(line for line in text.splitlines() if not line.startswith(("dir ", "logfile "))))
    return path


def in_place(rig: Rig) -> None:
    link = rig.directory / "redis-server"
    link.symlink_to(os.path.abspath(rig.nodes[0].program))
    configuration = stock_configuration(rig)
    [port] = free_ports(1)

    def start(program: object, *options: str) -> tuple[subprocess.Popen[bytes], Client]:
        words = [program, configuration, "--bind", "127.0.0.1", "--port", port, "--daemonize", "no", "--pidfile", "pid", *options]
        process = rig.spawn(list(map(str, words)), "background.log")
        until("the server is ready", 120, lambda: "Ready to accept connections" in rig.log() or process.poll() is not None)
        return process, Client(f"127.0.0.1:{port}")

    for append_only in ("no", "yes"):
        (rig.directory / append_only).mkdir()
        options = ["--dir", append_only, "--appendonly", append_only]
        process, redis = start(rig.peer_program, *options)
        fill(redis, rig.peer)
        expected = contents(redis)
        process.terminate()
        process.wait()

        process, kvorum = start(link, *options)
        assert_contents(kvorum, expected)
        kvorum("SET", "later", 1)
        expected = contents(kvorum)
        kill(process)

        process, kvorum = start(link, *options)
        assert_contents(kvorum, expected)
        kvorum("SAVE")
        run(rig.peer_program.removesuffix("server") + "cli", "-p", port, "--rdb", rig.directory / append_only / "fetched.rdb")
        kill(process)

        # Valkey cannot load the encoding that Redis uses for expiring fields.
        for snapshot in ("dump.rdb", "fetched.rdb") if rig.peer != "valkey-9" else ():
            process, redis = start(rig.peer_program, "--dir", append_only, "--dbfilename", snapshot)
            assert_contents(redis, expected)
            kill(process)
