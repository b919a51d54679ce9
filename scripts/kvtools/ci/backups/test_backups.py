"""The scenarios of scripts/ci/backups."""

import itertools
import re
import ssl
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable
from email.utils import formatdate
from pathlib import Path

import pytest

from kvtools.ci.backups.object_storage import KEY, SECRET, Proxy, Rule
from kvtools.ci.backups.rig import Rig, assert_no_secrets
from kvtools.harness.node import Node
from kvtools.harness.processes import run
from kvtools.harness.wait import until
from kvtools.harness.web import Request, Response

on_one_and_three = pytest.mark.parametrize("count", [1, 3])


def poll(node: Node, path: str) -> str:
    """Returns the body of any response, because a node that has just started may still refuse requests."""
    return Request(node.http, "GET", path).send().body.decode()


@on_one_and_three
def test_round_trip(rig: Rig, count: int) -> None:
    nodes = rig.cluster.start(count)
    digest = rig.write_large(nodes[0])
    rig.call(nodes[0], "SET", "key", "first")
    rig.backup(nodes[0])
    assert rig.proxy.uploaded > 9 << 20

    def is_incremental() -> bool:
        rig.proxy.uploaded = 0
        rig.backup(nodes[-1])
        return rig.proxy.uploaded < 100_000
    # A change of the leader makes one backup complete again.
    assert any(is_incremental() for _ in range(count))
    rig.call(nodes[0], "SET", "key", "second")
    rig.backup(nodes[0], "--keep", "1d")
    first = rig.restored(rig.url, "--at", rig.times()[0])
    assert rig.call(first, "GET", "key") == "first"
    rig.backup(first, "--keep", "1s", error="choose another prefix")
    rig.output("check", rig.url, "--at", "2001-01-01", error="the oldest backup")
    rig.age_backups()
    rig.backup(nodes[0], "--keep", "1s")
    [page] = rig.objects("backups")
    assert set(rig.objects("files")) == rig.files_of(page)
    rig.output("check", rig.url, "--at", rig.times()[0][:10])
    piped = rig.output("backup", "-", "--http", nodes[-1].http)
    for node in (rig.restored(rig.url), rig.restored("-", stdin=piped)):
        assert (rig.call(node, "GET", "key"), rig.call(node, "DIGEST", "large")) == ("second", digest)


@on_one_and_three
def test_namespace(rig: Rig, count: int) -> None:
    node, work = rig.cluster.start(count)[-1], Path(rig.cluster.directory, "work")

    def call(name: str, *commands: str) -> str:
        return rig.call(node, "-n", name, stdin="".join(f"{command}\n" for command in commands).encode())
    call("0", "NAMESPACE CREATE shop shards 2 max-size 1GiB", "NAMESPACE CREATE carts mode available")
    call("shop", "SET text old EX 100000", "HSET hash a 1", "ZADD scores 1.5 a", "XADD stream 1-1 a b", f"RPUSH list {' '.join(map(str, range(5000)))}")
    call("carts", "SET cart full")
    reads = ["GET text", "PEXPIRETIME text", "HGETALL hash", "ZSCORE scores a", "XRANGE stream - +", "LRANGE list 0 -1"]
    expected, digest = call("shop", *reads), rig.write_large(node)
    call("0", "ACL SETUSER default >hidden")
    rig.backup(node, "--requirepass", "hidden")
    rig.call(node, "-a", "hidden", "ACL", "SETUSER", "default", "nopass")
    call("shop", "SET text new", "SET later kept", "DEL hash", "RPUSH list more")
    call("0", "NAMESPACE DROP carts")
    restore = ["restore", rig.url, "--resp", node.resp, "--work-dir", str(work), "--memory", "256MiB", "--namespace"]
    rig.output(*restore[:-1], error="--namespace")
    rig.output(*restore, "shop", error="contains keys")
    rig.output(*restore, "shoq", error="has no namespace shoq")
    assert kill_after(rig, 4, lambda _: True, *restore, "shop", "--into", "copy") and list(work.iterdir())
    rig.output(*restore, "shop", "--into", "copy")
    assert call("copy", *reads) == expected and call("copy", "DBSIZE") == "5" and call("shop", "GET text") == "new"
    copy = node.get_json("/v1/ns/copy")
    assert copy == node.get_json("/v1/ns/shop") | {"name": "copy", "id": copy["id"]}
    rig.output(*restore, "shop", "--overwrite")
    assert call("shop", *reads) == expected and call("shop", "GET later") == "kept"
    rig.output(*restore, "carts")
    assert call("carts", "GET cart") == "full" and "available" in node.get("/v1/ns/carts")
    rig.output(*restore, "shop", "--into", "carts", "--overwrite", error="may hold a part")
    rig.output(*restore, "0", "--into", "7")
    assert call("7", "DIGEST large") == digest and not list(work.iterdir())


@on_one_and_three
def test_schedule(rig: Rig, count: int) -> None:
    rig.proxy.rule = lambda request: Response(403) if request.method == "PUT" and "/backups/" in request.path else request.send()
    nodes = rig.cluster.start(count, "--backup-to", rig.url, "--backup-every", "1s", "--backup-keep", "2s")
    until("every node shows the reason", 120, lambda: all("status 403" in poll(node, "/v1/status") for node in nodes), every=0.2)
    assert "backup_old" in poll(nodes[0], "/v1/status")

    def has_succeeded() -> bool:
        return any("\nkvorum_backup_last_success_timestamp_seconds " in poll(node, "/metrics") for node in nodes)
    assert not has_succeeded()
    rig.proxy.rule = Request.send
    until("the problem ends", 120, lambda: has_succeeded() and "backup_old" not in poll(nodes[0], "/v1/status"), every=0.2)
    name = until("the control plane has a leader", 120, lambda: nodes[0].view()["control"])
    [leader] = [node for node in nodes if node.name == name]
    rig.call(leader, "SET", "key", "value")
    leader.kill()
    before = set(rig.objects("backups"))
    # The killed node may have left its lock, even by a request that is still in flight.
    rig.proxy.rule = aged_lock(601)
    if count == 1:
        leader.start()
    until("new backups replace the old ones", 180, lambda: not before & set(rig.objects("backups")), every=0.2)
    for node in nodes:
        node.kill()
    assert rig.call(rig.restored(rig.url), "GET", "key") == "value"


def test_leader_without_schedule(rig: Rig) -> None:
    """Regression test: no backups were taken, and nothing said so."""
    [leader] = rig.cluster.start(1)
    follower = rig.cluster.add("--join", leader.peer, "--backup-to", rig.url, "--backup-every", "1s")
    follower.start()
    until("the follower reports it", 180, lambda: "has no recent backup" in poll(follower, "/v1/status"), every=1)


def test_leader_without_recipients(rig: Rig) -> None:
    """Regression test: the backups were not encrypted, and nothing said so."""
    identity = subprocess.check_output(["age-keygen"], text=True)
    recipient = subprocess.check_output(["age-keygen", "-y"], input=identity, text=True).strip()
    schedule = ["--backup-to", rig.url, "--backup-every", "1s"]
    [leader] = rig.cluster.start(1, *schedule)
    follower = rig.cluster.add("--join", leader.peer, *schedule, "--backup-recipients", recipient)
    follower.start()
    until("the follower reports it", 180, lambda: "gets unencrypted backups" in poll(follower, "/v1/status"), every=1)


def test_restart(rig: Rig) -> None:
    """The schedule continues from the bucket, and even the most detailed log has no secrets."""
    [node] = rig.cluster.start(1, "--backup-to", rig.url, "--log", "trace")
    until("a backup is stored", 120, lambda: rig.objects("backups"))
    assert node.stop(120) == 0
    rig.proxy.rule = lambda _: Response(403)
    node.start()
    until("the problem begins", 120, lambda: "backup_old" in poll(node, "/v1/status"))
    rig.proxy.rule = Request.send
    until("the problem ends", 120, lambda: "backup_old" not in poll(node, "/v1/status"))
    assert len(rig.times()) == 1
    assert_no_secrets(node.log.read_text())


def aged_lock(seconds: int) -> Rule:
    def rule(request: Request) -> Response:
        response = request.send()
        if request.path.endswith("/lock"):
            response.headers["last-modified"] = formatdate(time.time() - seconds, usegmt=True)
        return response
    return rule


def test_locks(rig: Rig) -> None:
    [node] = rig.cluster.start(1)
    rig.call(node, "SET", "key", "value")
    arrived, resume = threading.Event(), threading.Event()

    def hold_upload(request: Request) -> Response:
        if request.method == "PUT" and "/files/" in request.path:
            arrived.set()
            resume.wait()
        return request.send()
    rig.proxy.rule = hold_upload
    slow = rig.spawn("backup", rig.url, "--http", node.http)
    assert arrived.wait(120)
    rig.proxy.rule = aged_lock(15)
    rig.backup(node, error="another backup holds")
    # If two runs find no lock, the conditional write must decide.
    requests = itertools.count()
    rig.proxy.rule = lambda request: request.send() if next(requests) else Response(404)
    rig.backup(node, error="another backup has taken")
    rig.proxy.rule = aged_lock(31)
    rig.backup(node)
    rig.proxy.rule = Request.send
    resume.set()
    assert slow.wait(120) == 1 and len(rig.times()) == 1, "a run that lost its lock has stored a backup"
    arrived.clear()
    resume.clear()
    rig.call(node, "SET", "key", "other")
    rig.proxy.rule = hold_upload
    interrupted = rig.spawn("backup", rig.url, "--http", node.http)
    assert arrived.wait(120)
    interrupted.terminate()
    resume.set()
    interrupted.wait(120)
    rig.backup(node)


def test_damage(rig: Rig) -> None:
    [node] = rig.cluster.start(1)
    rig.write_large(node)
    rig.backup(node)
    name, contents = max(((name, rig.storage.call("GET", name).body) for name in rig.objects("files")), key=lambda file: len(file[1]))
    for method, body, error in [("PUT", contents[::-1], "does not match"), ("DELETE", b"", "is missing"), ("PUT", contents[:-1], "bytes instead of")]:
        rig.storage.call(method, name, body)
        rig.output("check", rig.url, error=error)
        rig.output("restore", rig.url, "--data", f"{rig.cluster.directory}/new", error="cannot restore")
        assert not Path(rig.cluster.directory, "new", "FORMAT").exists()
    rig.backup(node)
    rig.restore_all()
    rig.call(node, "SET", "key", "value")
    rig.proxy.rule = lambda request: Response(200, headers={"etag": "1"}) if request.method == "PUT" and "/files/" in request.path else request.send()
    rig.backup(node, error="is missing or truncated")
    assert len(rig.times()) == 2
    rig.age_backups()
    pages, files, listings = rig.objects("backups"), rig.objects("files"), itertools.count()

    def omit_once(request: Request) -> Response:
        response = request.send()
        if "backups%2F" in request.path and next(listings) == 1:
            response.body = re.sub(rb"<Contents>.*?</Contents>", b"", response.body, count=1)
        return response
    rig.proxy.rule = omit_once
    rig.backup(node, "--keep", "1s", error="two listings")
    rig.storage.call("PUT", rig.objects("backups")[-1], b"damaged\n")
    rig.output("check", rig.url, error="--at selects")
    rig.backup(node, "--keep", "1s", error="old backups cannot be deleted: cannot read")
    assert {*pages, *files} < {*rig.objects("backups"), *rig.objects("files")}


def test_access(rig: Rig) -> None:
    [node] = rig.cluster.start(1)
    wrong = {"AWS_SECRET_ACCESS_KEY": "wrong"}
    rig.backup(node, env=wrong, error="SignatureDoesNotMatch")
    rig.backup(node, env={"AWS_ACCESS_KEY_ID": ""}, error="no keys for S3")
    rig.output("backup", "s3://misspelt/prefix", "--http", node.http, error="NoSuchBucket")
    rig.output("check", rig.url, error="holds no backup")
    keys, certificate, key = (f"{rig.cluster.directory}/{name}" for name in ("keys", "certificate", "key"))
    Path(keys).write_text(f"[default]\r\naws_access_key_id = {KEY}\r\naws_secret_access_key = {SECRET}\r\n", encoding="utf-8-sig")
    rig.url += "/a b+ü"
    rig.backup(node, "--s3-credentials-file", keys, env=wrong)
    options = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
    run("openssl", "req", "-x509", *options.split(), "-keyout", key, "-out", certificate)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    secured = Proxy(rig.storage, tls).url
    rig.output("check", rig.url, "--s3-endpoint", secured, env={"SSL_CERT_FILE": certificate})
    rig.backup(node, "--s3-endpoint", secured, error="certificate")


def test_long_listing(rig: Rig) -> None:
    """A response lists at most 1,000 objects. Retention leaves objects of other programs alone."""
    [node] = rig.cluster.start(1)
    for name in ["notes.txt", *(f"{number:032x}" for number in range(1010))]:
        rig.storage.call("PUT", f"{rig.prefix}/files/{name}", b"unused")
    rig.backup(node, "--keep", "1d")
    assert set(rig.objects("files")) - rig.files_of(rig.objects("backups")[0]) == {f"{rig.prefix}/files/notes.txt"}
    rig.restore_all()


@on_one_and_three
def test_unreliable(rig: Rig, count: int) -> None:
    """Every request is first refused or corrupted, and then executed without a response, before it succeeds."""
    node = rig.cluster.start(count)[0]
    digest = rig.write_large(node)
    attempts: Counter[str] = Counter()

    def fail_twice(request: Request) -> Response | None:
        name = request.method + re.sub(r"X-Amz-[^&]*", "", request.path)
        attempts[name] += 1
        if attempts[name] % 3 == 1:
            request.body = request.body[::-1]
            return request.send() if request.method == "PUT" and "/files/" in name else Response(503)
        response = request.send()
        return None if attempts[name] % 3 == 2 else response
    rig.proxy.rule = fail_twice
    rig.backup(node, "--keep", "1s")
    assert rig.call(rig.restored(rig.url), "DIGEST", "large") == digest
    rig.write_large(node)
    rig.proxy.rule = lambda request: Response(503) if "partNumber=2" in request.path else request.send()
    rig.backup(node, "--keep", "1s", "--backup-retry-for", "1s", error="status 503")
    assert len(rig.times()) == 1
    rig.restore_all()


def kill_after(rig: Rig, step: int, counts: Callable[[Request], bool], *words: str) -> bool:
    """Kills a subcommand when the storage has executed its request number `step`. Returns whether it got that far."""
    requests, spawned = itertools.count(), threading.Event()

    def rule(request: Request) -> Response | None:
        response = request.send()
        if counts(request) and next(requests) == step:
            spawned.wait()
            process.kill()
            return None
        return response
    rig.proxy.rule = rule
    process = rig.spawn(*words)
    spawned.set()
    assert process.wait(300) in (0, -9), f"{words} failed"
    rig.proxy.rule = Request.send
    return process.returncode != 0


@on_one_and_three
def test_kills(rig: Rig, count: int) -> None:
    """Kills a backup after each request that changes the bucket, and a restore after each of its requests."""
    node = rig.cluster.start(count)[0]
    rig.write_large(node)
    rig.backup(node)
    rig.age_backups()
    original = {name: rig.storage.call("GET", name).body for name in rig.objects("files") + rig.objects("backups")}
    digest = rig.write_large(node)
    for step in itertools.count():
        if not kill_after(rig, step, lambda request: request.method != "GET", "backup", rig.url, "--http", node.http, "--keep", "1s"):
            break
        assert rig.times()
        rig.restore_all()
        # Each run starts from the same objects, so that no step is skipped.
        present = {*rig.objects("files"), *rig.objects("backups")}
        for name in present ^ set(original):
            rig.storage.call("DELETE" if name in present else "PUT", name, original.get(name, b""))
        rig.unlock()
    assert step >= 10 and len(rig.times()) == 1
    restored = rig.cluster.add()
    for step in itertools.count():
        if not kill_after(rig, step, lambda _: True, "restore", rig.url, "--data", str(restored.data)):
            break
    restored.start()
    assert step >= 5 and rig.call(restored, "DIGEST", "large") == digest


def test_cancelled_schedule(rig: Rig) -> None:
    rig.proxy.rule = lambda _: Response(503)
    [node] = rig.cluster.start(1, "--backup-to", rig.url, "--backup-every", "24h")
    until("the backup is cancelled", 120, lambda: b": 1" in rig.output("cluster", "cancel", "backup", "--http", node.http))
    until("the problem says so", 120, lambda: "was cancelled" in poll(node, "/v1/status"))
