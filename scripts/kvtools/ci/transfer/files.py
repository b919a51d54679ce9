"""Tests of RESTORE, import and export."""

import json
import random
import subprocess

from kvtools.ci.transfer.data import LIBRARY, fill, fill_many
from kvtools.ci.transfer.rig import DATABASES, Rig, assert_contents, contents
from kvtools.harness.processes import kill
from kvtools.harness.wait import until


def payloads(rig: Rig) -> None:
    source, target = rig.redis(), rig.target()
    fill(source, rig.peer)
    target("FUNCTION", "RESTORE", source("FUNCTION", "DUMP"))
    for database in DATABASES:
        source("SELECT", database)
        target("SELECT", database)
        target.pipeline(("RESTORE", key, max(0, source("PEXPIRETIME", key)), source("DUMP", key), "ABSTTL") for key in source("KEYS", "*"))
    assert_contents(target, contents(source))


def round_trips(rig: Rig) -> None:
    source = rig.redis()
    fill(source, rig.peer)
    source("SAVE")
    expected = contents(source)
    assert f"{len(expected)} read: {len(expected)} written" in rig.run("import", "dump.rdb", "--verify")
    assert_contents(rig.target(), expected)
    for name in ("out.rdb", "out.jsonl", "out.resp"):
        rig.run("export", name)
    # Valkey cannot load the encoding that Redis uses for expiring fields.
    if rig.peer != "valkey-9":
        assert_contents(rig.redis("--dbfilename", "out.rdb", "--sanitize-dump-payload", "yes"), expected)
    piped = rig.redis("--dbfilename", "none.rdb")
    subprocess.run(["redis-cli", "-u", f"redis://{piped.address}", "--pipe"], input=(rig.directory / "out.resp").read_bytes(), check=True, capture_output=True)
    assert_contents(piped, expected)
    for name in ("out.rdb", "out.jsonl", "out.resp", f"redis://{source.address}"):
        rig.clear()
        rig.run("import", name)
        assert_contents(rig.target(), expected)
    # Without DUMP, every key is read in the way that keys over the limit for a reply are.
    rig.clear()
    source("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@all", "-dump")
    rig.run("import", f"redis://reader:secret@{source.address}")
    rig.run("export", "again.jsonl")
    exports = [[json.loads(line) for line in (rig.directory / name).read_bytes().splitlines()] for name in ("out.jsonl", "again.jsonl")]
    assert len({str([line["value"] for line in lines if line["type"] == "stream"]) for lines in exports}) == 1
    # Delivery times are only approximate on this path.
    assert_contents(rig.target(), expected | {key: value for key, value in contents(rig.target()).items() if value[0] == b"stream"})


def append_only(rig: Rig) -> None:
    source = rig.redis("--appendonly", "yes")
    fill(source, rig.peer)
    deadline = source.now_ms() + 1000
    source.pipeline([("SET", "renewed", 1, "PXAT", deadline), ("BGREWRITEAOF",), ("INCR", "renewed"), ("PERSIST", "renewed")])
    source.pipeline([("SET", "gone", 1, "PXAT", deadline), ("INCR", "gone"), ("SET", "moved", 1), ("COPY", "moved", "copied", "DB", 3), ("MOVE", "moved", 3)])
    source.pipeline([("FUNCTION", "DELETE", "greeting"), ("FUNCTION", "LOAD", LIBRARY)])
    fill(source, rig.peer, seed=2)
    until("the file is rewritten and the first expiry times have passed", 60, lambda: b"aof_rewrite_in_progress:0" in source("INFO") and source.now_ms() > deadline)
    source("CONFIG", "SET", "appendonly", "no")
    rig.run("import", "appendonlydir")
    assert_contents(rig.target(), contents(source))
    assert "must be empty" in rig.run("import", "appendonlydir", status=1)


def unsupported(rig: Rig) -> None:
    source = rig.redis()
    commands = "SET plain 1;ARSET array 0 text 12 1.5;XADD once IDMP p i * f v;XADD s 1-1 f v;XGROUP CREATE s g 0;XREADGROUP GROUP g c STREAMS s >;XNACK s g FAIL IDS 1 1-1;SAVE"
    source.pipeline(command.split() for command in commands.split(";"))
    url = f"redis://{source.address}"
    assert "ARSET, XNACK" in rig.run("migrate", url, status=1)
    assert "1 × type array" in rig.run("import", "dump.rdb", status=1) and rig.target()("DBSIZE") == 0
    process = rig.start("migrate", url, "--ignore-commands")
    assert 'key "array"' in rig.run("migrate", "--switch", status=1)
    kill(process)
    rig.start("migrate", url, "--skip-unsupported")
    assert 'key "array"' in rig.run("migrate", "--switch") and "waiting for a snapshot" not in rig.log()
    assert rig.target()("XAUTOCLAIM", "s", "g", "other", 60_000, 0, "JUSTID")[1] == [b"1-1"]
    assert "4 read: 3 written, 0 expired, 0 rejected, 1 skipped" in rig.run("import", "dump.rdb", "--skip-unsupported")
    assert "4 read: 3 written, 0 expired, 1 rejected" in rig.run("import", url, status=2)


def unusual_files(rig: Rig) -> None:
    """A snapshot with an end mark and very many pending entries, and a log with a trimming limit."""
    source, count = rig.redis("--appendonly", "yes"), 1_000_000 if rig.is_full else 10_000
    source.pipeline([("XADD", "capped", "MAXLEN", "~", 100, "LIMIT", 100, "*", "a", 1)] * 300)
    source("CONFIG", "SET", "appendonly", "no")
    rig.run("import", "appendonlydir")
    source("EVAL", "for i = 1, ARGV[1] do redis.call('XADD', 's', i .. '-1', 'f', i) end", 0, count)
    source.pipeline(command.split() for command in ("XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >", "XDEL s 7-1", "XCLAIM s g d 0 9-1"))
    piped = subprocess.run(["redis-cli", "-u", f"redis://{source.address}", "--rdb", "-"], capture_output=True).stdout
    (rig.directory / "piped.rdb").write_bytes(piped)
    rig.run("import", "piped.rdb")
    assert_contents(rig.target(), contents(source))


def kills(rig: Rig) -> None:
    """Kills the import of commands that must not be repeated, and once a node as well."""
    source, rounds = rig.redis("--appendonly", "yes"), 20 if rig.is_full else 4
    steps = 1500 * rounds
    source.pipeline(command.split() for step in range(steps) for command in ("INCR counter", f"RPUSH list:{step % 50} {step}"))
    source("CONFIG", "SET", "appendonly", "no")
    for index, moment in enumerate(sorted(random.sample(range(1, steps * 2 // 3), rounds))):
        target = rig.target()
        moment = min(steps, max(moment, int(target("GET", "counter") or 0) + 1))
        process = rig.start("import", "appendonlydir")
        until("the import advances", 180, lambda: process.poll() is not None or int(target("GET", "counter") or 0) >= moment, every=0.001)
        if index == 0:
            rig.nodes[0].kill()
            rig.nodes[0].start()
            target = rig.target()
            reached = min(steps - 1, int(target("GET", "counter")))
            until("the import continues", 180, lambda: process.poll() is not None or int(target("GET", "counter")) > reached, every=0.001)
        kill(process)
        assert process.returncode <= 0, rig.log()
        if not (rig.directory / "appendonlydir.kvorum-import").exists():
            break
    else:
        assert f"{2 * steps} read: {2 * steps} written" in rig.run("import", "appendonlydir")
    assert_contents(rig.target(), contents(source))


def many_keys(rig: Rig, count: int) -> None:
    """Takes keys to Kvorum and back, and kills the import and the export after their first checkpoints."""
    source = rig.redis()
    fill_many(source, count)
    source("SAVE")
    for words in ("import", "dump.rdb", "--verify"), ("export", "back.rdb", "--overwrite", "--scan"):
        process = rig.start(*words)
        until("a position is saved", 600, lambda: process.poll() is not None or (rig.directory / f"{words[1]}.kvorum-{words[0]}").exists(), every=0.3)
        kill(process)
        output = rig.run(*words)
        print(output, end="", flush=True)
        assert f"{count} read: {count} written" in output
    back = rig.redis("--dbfilename", "back.rdb")
    assert (back("DBSIZE"), back("DEBUG", "DIGEST")) == (count, source("DEBUG", "DIGEST"))
