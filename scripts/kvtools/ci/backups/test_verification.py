"""Damaged objects: how they are found, replaced, reported and restored around."""

import os
import subprocess

import pytest

from kvtools.ci.backups.rig import Rig
from kvtools.harness.node import Node
from kvtools.harness.wait import until
from kvtools.harness.web import Request, Response


def largest_object(rig: Rig) -> str:
    return max(rig.objects("files"), key=lambda name: len(rig.storage.call("GET", name).body))


def flip_a_bit(rig: Rig, name: str) -> None:
    contents = bytearray(rig.storage.call("GET", name).body)
    contents[len(contents) // 2] ^= 1
    rig.storage.call("PUT", name, bytes(contents))


def poll(node: Node, path: str) -> str:
    return Request(node.http, "GET", path).send().body.decode()


@pytest.mark.parametrize("count", [1, 3])
def test_restore_around_damage(rig: Rig, count: int) -> None:
    """Regression test: one flipped bit made all backups unusable, and the error named no object."""
    node = rig.cluster.start(count)[0]
    rig.call(node, stdin=b"NAMESPACE CREATE logs\nNAMESPACE CREATE orders\nSELECT orders\nSET order 1\n")
    rig.call(node, "-n", "logs", "-x", "SET", "log", stdin=os.urandom(1 << 20))
    rig.backup(node)
    name = largest_object(rig)
    flip_a_bit(rig, name)

    rig.output("restore", rig.url, "--data", f"{rig.cluster.directory}/refused", error=name)
    rig.output("restore", rig.url, "--namespace", "orders", "--into", "copy", "--resp", node.resp, "--work-dir", str(rig.cluster.directory))
    assert rig.call(node, "-n", "copy", "GET", "order") == "1"

    rig.storage.call("DELETE", name)
    restored = rig.cluster.add()
    report = rig.output("restore", rig.url, "--data", str(restored.data), "--restore-damaged", "omit").decode()
    assert name in report and "of namespace logs" in report and "orders" not in report
    assert rig.call(restored.start(), "-n", "orders", "GET", "order") == "1"


@pytest.mark.parametrize("count", [1, 3])
def test_scheduled_replacement(rig: Rig, count: int) -> None:
    nodes = rig.cluster.start(count, "--backup-to", rig.url, "--backup-every", "2s", "--backup-verify-every", "6s")
    digest = rig.write_large(nodes[0])
    until("the value is stored", 120, lambda: rig.proxy.uploaded > 9 << 20)
    earlier = len(rig.objects("backups"))
    until("its backup is complete", 120, lambda: len(rig.objects("backups")) > earlier)

    name = largest_object(rig)
    flip_a_bit(rig, name)
    until("the object is replaced", 120, lambda: f"{name}.1" in rig.objects("files"), every=0.5)
    until("the age is a metric", 120, lambda: any("\nkvorum_backup_unverified_age_seconds " in poll(node, "/metrics") for node in nodes))
    assert any(f"{name} is damaged" in node.log.read_text() for node in nodes)

    for node in nodes:
        node.kill()
    assert rig.call(rig.restored(rig.url, "--at", rig.times()[earlier]), "DIGEST", "large") == digest


def test_encrypted_replacement(rig: Rig) -> None:
    """No private key is needed for it."""
    identity = f"{rig.cluster.directory}/key"
    subprocess.run(["age-keygen", "-o", identity], check=True)
    flags = "--backup-recipients", subprocess.check_output(["age-keygen", "-y", identity], text=True).strip()
    [node] = rig.cluster.start(1)
    rig.write_large(node)
    rig.backup(node, *flags)

    name = largest_object(rig)
    flip_a_bit(rig, name)
    rig.backup(node, *flags, "--verify", "--keep", "1d")
    assert name not in rig.objects("files")
    rig.output("check", rig.url, "--at", rig.times()[0], "--backup-identity-file", identity)

    # Without the digest from its upload, an object is replaced after its first reading.
    for ledger in rig.objects("checks"):
        rig.storage.call("DELETE", ledger)
    flip_a_bit(rig, f"{name}.1")
    rig.backup(node, *flags, "--verify")
    rig.output("check", rig.url, "--backup-identity-file", identity)

    manifest = rig.objects("backups")[-1]
    rig.storage.call("PUT", manifest, rig.storage.call("GET", manifest).body[:-1])
    rig.backup(node, *flags, "--verify", error=f"{manifest} is damaged")


def test_lasting_damage(rig: Rig) -> None:
    """The node no longer has the file, so the backups that contain it stay incomplete until the object is put back."""
    [node] = rig.cluster.start(1)
    rig.write_large(node)
    rig.backup(node)
    name = largest_object(rig)
    intact = rig.storage.call("GET", name).body
    rig.call(node, "FLUSHALL")

    def is_unused() -> bool:
        rig.backup(node)
        return name not in rig.files_of(rig.objects("backups")[-1])
    until("the file has been compacted away", 180, is_unused, every=1)

    flip_a_bit(rig, name)
    rig.backup(node, "--verify", error=f"{name} is damaged")
    rig.storage.call("DELETE", name)
    rig.backup(node, error=f"{name} is missing")

    node.kill()
    node.start("--backup-to", rig.url, "--backup-every", "2s")
    until("the problem is reported", 120, lambda: "backup_damaged" in poll(node, "/v1/status"))
    rig.storage.call("PUT", name, intact)
    until("the problem ends", 120, lambda: "backup_damaged" not in poll(node, "/v1/status"))


def test_unreadable_object(rig: Rig) -> None:
    """Regression test: an object that the storage failed to read was never replaced, and stopped every restore."""
    [node] = rig.cluster.start(1)
    digest = rig.write_large(node)
    rig.backup(node)
    name = largest_object(rig)
    rig.proxy.rule = lambda request: Response(500) if request.method == "GET" and request.path.endswith(name) else request.send()

    flags = "--backup-retry-for", "1s"
    assert name in rig.output("restore", rig.url, "--data", f"{rig.cluster.directory}/new", "--restore-damaged", "omit", *flags).decode()
    rig.backup(node, "--verify", *flags)
    assert rig.call(rig.restored(rig.url, "--at", rig.times()[0]), "DIGEST", "large") == digest


def test_damaged_records(rig: Rig) -> None:
    """Regression test: a damaged only manifest, or an unreadable record of the verification, stopped all further backups."""
    [node] = rig.cluster.start(1)
    rig.backup(node)
    [manifest] = rig.objects("backups")
    rig.storage.call("PUT", manifest, rig.storage.call("GET", manifest).body[:-2])
    rig.proxy.rule = lambda request: Response(500) if request.method == "GET" and "/checks/" in request.path else request.send()

    rig.backup(node, "--backup-retry-for", "1s", error="the backup is stored, but")
    rig.output("check", rig.url)
