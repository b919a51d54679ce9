"""Moves from a real Redis to Kvorum, back, and to Kvorum again, by changing only the program that is started."""

import os
import subprocess
from pathlib import Path
from typing import Any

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


def change(server: Client, peer: str, seed: int) -> dict[Any, Any]:
    """Deletes keys, adds keys of all types and a function library, and returns the contents."""
    server("DEL", *sorted(server("KEYS", "*"))[::2])
    fill(server, peer, seed)
    server("FUNCTION", "LOAD", f"#!lua name=library{seed}\nredis.register_function('seed{seed}', function() return {seed} end)")
    return contents(server)


def in_place(rig: Rig) -> None:
    link = rig.directory / "redis-server"
    link.symlink_to(os.path.abspath(rig.nodes[0].program))
    configuration = stock_configuration(rig)
    [port] = free_ports(1)

    def spawn(program: object, *options: str) -> subprocess.Popen[bytes]:
        words = [program, configuration, "--bind", "127.0.0.1", "--port", port, "--daemonize", "no", "--pidfile", "pid", *options]
        process = rig.spawn(list(map(str, words)), "background.log")
        until("the server is ready", 120, lambda: "Ready to accept connections" in rig.log() or process.poll() is not None)
        return process

    def start(program: object, *options: str) -> tuple[subprocess.Popen[bytes], Client]:
        return spawn(program, *options), Client(f"127.0.0.1:{port}")

    def stop(process: subprocess.Popen[bytes]) -> None:
        process.terminate()
        assert process.wait(120) == 0

    for append_only in ("no", "yes"):
        (rig.directory / append_only).mkdir()
        options = ["--dir", append_only, "--appendonly", append_only]
        process, redis = start(rig.peer_program, *options)
        fill(redis, rig.peer)
        expected = contents(redis)
        stop(process)

        process, kvorum = start(link, *options)
        assert_contents(kvorum, expected)
        expected = change(kvorum, rig.peer, seed=2)
        kill(process)

        # Redis must not take the log for complete. Without one, it may go back to the last snapshot, as after its own crash.
        if append_only == "yes":
            assert spawn(rig.peer_program, *options).poll() == 1 and "Kvorum has newer writes" in rig.log()

        process, kvorum = start(link, *options)
        assert_contents(kvorum, expected)
        run(rig.peer_program.removesuffix("server") + "cli", "-p", port, "--rdb", rig.directory / "fetched.rdb")
        stop(process)

        # A fetched snapshot has the encoding that Redis uses for expiring fields, which Valkey cannot load.
        if rig.peer != "valkey-9":
            process, redis = start(rig.peer_program, "--dbfilename", "fetched.rdb")
            assert_contents(redis, expected)
            kill(process)

        process, redis = start(rig.peer_program, *options)
        assert_contents(redis, expected)
        expected = change(redis, rig.peer, seed=3)
        stop(process)

        process, kvorum = start(link, *options)
        assert_contents(kvorum, expected)
        kill(process)
