"""The scenarios of scripts/ci/backups."""

import itertools
import re
import ssl
import sys
import tempfile
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable
from email.utils import formatdate
from pathlib import Path

from kvtools.ci.backups.fixture import Fixture, assert_no_secrets, get
from kvtools.ci.backups.object_storage import KEY, SECRET, Proxy, Request, Response, Rule, Storage
from kvtools.harness.cluster_net import run, until
from kvtools.harness.local_nodes import Machine


def round_trip(test: Fixture, count: int) -> None:
    nodes = test.start(count)
    digest = test.write_large(nodes[0])
    test.call(nodes[0], "SET", "key", "first")
    test.backup(nodes[0])
    assert test.proxy.uploaded > 9 << 20

    def is_incremental() -> bool:
        test.proxy.uploaded = 0
        test.backup(nodes[-1])
        return test.proxy.uploaded < 100_000
    # A change of the leader makes one backup complete again.
    assert any(is_incremental() for _ in range(count))
    test.call(nodes[0], "SET", "key", "second")
    test.backup(nodes[0], "--keep", "1d")
    first = test.restored(test.url, "--at", test.times()[0])
    assert test.call(first, "GET", "key") == "first"
    test.backup(first, "--keep", "1s", error="choose another prefix")
    test.output("check", test.url, "--at", "2001-01-01", error="the oldest backup")
    test.age_backups()
    test.backup(nodes[0], "--keep", "1s")
    [page] = test.objects("backups")
    assert set(test.objects("files")) == test.files_of(page)
    test.output("check", test.url, "--at", test.times()[0][:10])
    piped = test.output("backup", "-", "--http", nodes[-1].http)
    for node in (test.restored(test.url), test.restored("-", stdin=piped)):
        assert (test.call(node, "GET", "key"), test.call(node, "DIGEST", "large")) == ("second", digest)


def namespace(test: Fixture, count: int) -> None:
    node, work = test.start(count)[-1], Path(test.machine.dir, "work")

    def call(name: str, *commands: str) -> str:
        return test.call(node, "-n", name, stdin="".join(f"{command}\n" for command in commands).encode())
    call("0", "NAMESPACE CREATE shop shards 2 max-size 1GiB", "NAMESPACE CREATE carts mode available")
    call("shop", "SET text old EX 100000", "HSET hash a 1", "ZADD scores 1.5 a", "XADD stream 1-1 a b", f"RPUSH list {' '.join(map(str, range(5000)))}")
    call("carts", "SET cart full")
    reads = ["GET text", "PEXPIRETIME text", "HGETALL hash", "ZSCORE scores a", "XRANGE stream - +", "LRANGE list 0 -1"]
    expected, digest = call("shop", *reads), test.write_large(node)
    call("0", "ACL SETUSER default >hidden")
    test.backup(node, "--requirepass", "hidden")
    test.call(node, "-a", "hidden", "ACL", "SETUSER", "default", "nopass")
    call("shop", "SET text new", "SET later kept", "DEL hash", "RPUSH list more")
    call("0", "NAMESPACE DROP carts")
    restore = ["restore", test.url, "--resp", node.resp, "--work-dir", str(work), "--memory", "256MiB", "--namespace"]
    test.output(*restore[:-1], error="--namespace")
    test.output(*restore, "shop", error="contains keys")
    test.output(*restore, "shoq", error="has no namespace shoq")
    assert kill_after(test, 4, lambda _: True, *restore, "shop", "--into", "copy") and list(work.iterdir())
    test.output(*restore, "shop", "--into", "copy")
    assert call("copy", *reads) == expected and call("copy", "DBSIZE") == "5" and call("shop", "GET text") == "new"
    assert get(node, "/v1/ns/copy") == get(node, "/v1/ns/shop").replace("shop", "copy")
    test.output(*restore, "shop", "--overwrite")
    assert call("shop", *reads) == expected and call("shop", "GET later") == "kept"
    test.output(*restore, "carts")
    assert call("carts", "GET cart") == "full" and "available" in get(node, "/v1/ns/carts")
    test.output(*restore, "shop", "--into", "carts", "--overwrite", error="may hold a part")
    test.output(*restore, "0", "--into", "7")
    assert call("7", "DIGEST large") == digest and not list(work.iterdir())


def schedule(test: Fixture, count: int) -> None:
    test.proxy.rule = lambda request: Response(403) if request.method == "PUT" and "/backups/" in request.path else request.send()
    nodes = test.start(count, "--backup-to", test.url, "--backup-every", "1s", "--backup-keep", "2s")
    until("every node shows the reason", 120, lambda: all("status 403" in get(node, "/v1/status") for node in nodes), every=0.2)
    assert "backup_old" in get(nodes[0], "/v1/status")

    def has_succeeded() -> bool:
        return any("\nkvorum_backup_last_success_timestamp_seconds " in get(node, "/metrics") for node in nodes)
    assert not has_succeeded()
    test.proxy.rule = Request.send
    until("the problem ends", 120, lambda: has_succeeded() and "backup_old" not in get(nodes[0], "/v1/status"), every=0.2)
    name = until("the control plane has a leader", 120, lambda: nodes[0].status()["control"])
    [leader] = [node for node in nodes if node.name == name]
    test.call(leader, "SET", "key", "value")
    leader.kill()
    before = set(test.objects("backups"))
    # The killed node may have left its lock, even by a request that is still in flight.
    test.proxy.rule = aged_lock(601)
    if count == 1:
        leader.start()
    until("new backups replace the old ones", 180, lambda: not before & set(test.objects("backups")), every=0.2)
    for node in nodes:
        node.kill()
    assert test.call(test.restored(test.url), "GET", "key") == "value"


def restart(test: Fixture, count: int) -> None:
    """The schedule continues from the bucket, and even the most detailed log has no secrets."""
    [node] = test.start(count, "--backup-to", test.url, "--log", "trace")
    until("a backup is stored", 120, lambda: test.objects("backups"))
    node.process.terminate()
    assert node.process.wait(120) == 0
    test.proxy.rule = lambda _: Response(403)
    node.start()
    until("the problem begins", 120, lambda: "backup_old" in get(node, "/v1/status"))
    test.proxy.rule = Request.send
    until("the problem ends", 120, lambda: "backup_old" not in get(node, "/v1/status"))
    assert len(test.times()) == 1
    assert_no_secrets(Path(node.log).read_text())


def aged_lock(seconds: int) -> Rule:
    def rule(request: Request) -> Response:
        response = request.send()
        if "/lock?" in request.path:
            response.headers["last-modified"] = formatdate(time.time() - seconds, usegmt=True)
        return response
    return rule


def locks(test: Fixture, count: int) -> None:
    [node] = test.start(count)
    test.call(node, "SET", "key", "value")
    arrived, resume = threading.Event(), threading.Event()

    def hold_upload(request: Request) -> Response:
        if request.method == "PUT" and "/files/" in request.path:
            arrived.set()
            resume.wait()
        return request.send()
    test.proxy.rule = hold_upload
    slow = test.spawn("backup", test.url, "--http", node.http)
    assert arrived.wait(120)
    test.proxy.rule = aged_lock(400)
    test.backup(node, error="another backup holds")
    # If two runs find no lock, the conditional write must decide.
    requests = itertools.count()
    test.proxy.rule = lambda request: request.send() if next(requests) else Response(404)
    test.backup(node, error="another backup has taken")
    test.proxy.rule = aged_lock(601)
    test.backup(node)
    test.proxy.rule = Request.send
    resume.set()
    assert slow.wait(120) == 1 and len(test.times()) == 1, "a run that lost its lock has stored a backup"
    arrived.clear()
    resume.clear()
    test.call(node, "SET", "key", "other")
    test.proxy.rule = hold_upload
    interrupted = test.spawn("backup", test.url, "--http", node.http)
    assert arrived.wait(120)
    interrupted.terminate()
    resume.set()
    interrupted.wait(120)
    test.backup(node)


def damage(test: Fixture, count: int) -> None:
    [node] = test.start(count)
    test.write_large(node)
    test.backup(node)
    name, contents = max(((name, test.storage.call("GET", name).body) for name in test.objects("files")), key=lambda file: len(file[1]))
    for method, body, error in [("PUT", contents[::-1], "does not match"), ("DELETE", b"", "is missing"), ("PUT", contents[:-1], "bytes instead of")]:
        test.storage.call(method, name, body)
        test.output("check", test.url, error=error)
        test.output("restore", test.url, "--data", f"{test.machine.dir}/new", error="cannot restore")
        assert not Path(test.machine.dir, "new").exists()
    test.backup(node)
    test.restore_all()
    test.call(node, "SET", "key", "value")
    test.proxy.rule = lambda request: Response(200) if request.method == "PUT" and "/files/" in request.path else request.send()
    test.backup(node, error="is missing or truncated")
    assert len(test.times()) == 2
    test.age_backups()
    pages, files, listings = test.objects("backups"), test.objects("files"), itertools.count()

    def omit_once(request: Request) -> Response:
        response = request.send()
        if "backups%2F" in request.path and next(listings) == 1:
            response.body = re.sub(rb"<Contents>.*?</Contents>", b"", response.body, count=1)
        return response
    test.proxy.rule = omit_once
    test.backup(node, "--keep", "1s", error="two listings")
    test.storage.call("PUT", test.objects("backups")[-1], b"damaged\n")
    test.output("check", test.url, error="--at selects")
    test.backup(node, "--keep", "1s", error="old backups cannot be deleted: cannot read")
    assert {*pages, *files} < {*test.objects("backups"), *test.objects("files")}


def access(test: Fixture, count: int) -> None:
    [node] = test.start(count)
    wrong = {"AWS_SECRET_ACCESS_KEY": "wrong"}
    test.backup(node, env=wrong, error="SignatureDoesNotMatch")
    test.backup(node, env={"AWS_ACCESS_KEY_ID": ""}, error="no keys for S3")
    test.output("backup", "s3://misspelt/prefix", "--http", node.http, error="NoSuchBucket")
    test.output("check", test.url, error="holds no backup")
    keys, certificate, key = (f"{test.machine.dir}/{name}" for name in ("keys", "certificate", "key"))
    Path(keys).write_text(f"[default]\r\naws_access_key_id = {KEY}\r\naws_secret_access_key = {SECRET}\r\n", encoding="utf-8-sig")
    test.url += "/a b+ü"
    test.backup(node, "--s3-credentials-file", keys, env=wrong)
    options = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
    run("openssl", "req", "-x509", *options.split(), "-keyout", key, "-out", certificate)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    secured = Proxy(test.storage, tls).url
    test.output("check", test.url, "--s3-endpoint", secured, env={"SSL_CERT_FILE": certificate})
    test.backup(node, "--s3-endpoint", secured, error="certificate")


def long_listing(test: Fixture, count: int) -> None:
    """A response lists at most 1,000 objects. Retention leaves objects of other programs alone."""
    [node] = test.start(count)
    for name in ["notes.txt", *(f"{number:032x}" for number in range(1010))]:
        test.storage.call("PUT", f"{test.prefix}/files/{name}", b"unused")
    test.backup(node, "--keep", "1d")
    assert set(test.objects("files")) - test.files_of(test.objects("backups")[0]) == {f"{test.prefix}/files/notes.txt"}
    test.restore_all()


def unreliable(test: Fixture, count: int) -> None:
    """Every request is first refused or corrupted, and then executed without a response, before it succeeds."""
    node = test.start(count)[0]
    digest = test.write_large(node)
    attempts: Counter[str] = Counter()

    def fail_twice(request: Request) -> Response | None:
        name = request.method + re.sub(r"X-Amz-[^&]*", "", request.path)
        attempts[name] += 1
        if attempts[name] % 3 == 1:
            request.body = request.body[::-1]
            return request.send() if request.method == "PUT" and "/files/" in name else Response(503)
        response = request.send()
        return None if attempts[name] % 3 == 2 else response
    test.proxy.rule = fail_twice
    test.backup(node, "--keep", "1s")
    assert test.call(test.restored(test.url), "DIGEST", "large") == digest
    test.write_large(node)
    test.proxy.rule = lambda request: Response(503) if "partNumber=2" in request.path else request.send()
    test.backup(node, "--keep", "1s", error="status 503")
    assert len(test.times()) == 1
    test.restore_all()


def kill_after(test: Fixture, step: int, counts: Callable[[Request], bool], *words: str) -> bool:
    """Kills a subcommand when the storage has executed its request number `step`. Returns whether it got that far."""
    requests, spawned = itertools.count(), threading.Event()

    def rule(request: Request) -> Response | None:
        response = request.send()
        if counts(request) and next(requests) == step:
            spawned.wait()
            process.kill()
            return None
        return response
    test.proxy.rule = rule
    process = test.spawn(*words)
    spawned.set()
    assert process.wait(300) in (0, -9), f"{words} failed"
    test.proxy.rule = Request.send
    return process.returncode != 0


def kills(test: Fixture, count: int) -> None:
    """Kills a backup after each request that changes the bucket, and a restore after each of its requests."""
    node = test.start(count)[0]
    test.write_large(node)
    test.backup(node)
    test.age_backups()
    original = {name: test.storage.call("GET", name).body for name in test.objects("files") + test.objects("backups")}
    digest = test.write_large(node)
    for step in itertools.count():
        if not kill_after(test, step, lambda request: request.method != "GET", "backup", test.url, "--http", node.http, "--keep", "1s"):
            break
        assert test.times()
        test.restore_all()
        # Each run starts from the same objects, so that no step is skipped.
        present = {*test.objects("files"), *test.objects("backups")}
        for name in present ^ set(original):
            test.storage.call("DELETE" if name in present else "PUT", name, original.get(name, b""))
        test.unlock()
    assert step >= 10 and len(test.times()) == 1
    restored = test.machine.node("resumed")
    for step in itertools.count():
        if not kill_after(test, step, lambda _: True, "restore", test.url, "--data", restored.data):
            break
    restored.start()
    assert step >= 5 and test.call(restored, "DIGEST", "large") == digest


def main(scenarios: dict[str, tuple[Callable[[Fixture, int], None], int]]) -> None:
    names, failed = sys.argv[1:] or list(scenarios), 0
    if not set(names) <= set(scenarios):
        sys.exit(f"the scenarios are: {' '.join(scenarios)}")
    with tempfile.TemporaryDirectory(prefix="seaweedfs-") as directory:
        storage = Storage(Path(directory))
        try:
            storage.wait()
            for name in names:
                (scenario, count), begun = scenarios[name], time.monotonic()
                try:
                    with Machine() as machine:
                        scenario(Fixture(machine, storage, name), count)
                    print(f"ok: {name}, {time.monotonic() - begun:.0f} s", flush=True)
                except Exception:
                    failed += 1
                    print(f"FAILED: {name}\n{traceback.format_exc()}", flush=True)
        finally:
            storage.process.kill()
            storage.process.wait()
    print(f"checks: {len(names) - failed} passed, {failed} failed")
    sys.exit(1 if failed else 0)


if __name__ == "__main__":
    main(
        {scenario.__name__: (scenario, 1) for scenario in (access, locks, damage, restart, long_listing)}
        | {f"{scenario.__name__}_{count}": (scenario, count) for scenario in (round_trip, namespace, schedule, unreliable, kills) for count in (1, 3)}
    )
