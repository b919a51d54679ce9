"""Scenarios with a copied data directory, changed addresses, expiring certificates and slow syncs."""

import os
import shutil
import time

import pytest

from kvtools.ci.cluster_faults.clients import Clients
from kvtools.ci.cluster_faults.rig import HEALTHY_SECONDS, any_view, busiest_first
from kvtools.harness.cluster import Cluster, peers_flag, start_together, wait_healthy
from kvtools.harness.node import Node
from kvtools.harness.processes import run
from kvtools.harness.shim import build_library, preload
from kvtools.harness.wait import until

# The lifetime of the first certificates. They are renewed after half of it.
CERTIFICATE_SECONDS = 30
pytestmark = pytest.mark.namespaces(4)


def copy_data(node: Node, copy: Node) -> None:
    """Copies the data directory of a node that may be running, as an operator might."""
    shutil.rmtree(copy.data, ignore_errors=True)
    os.makedirs(copy.data)
    # The copy may fail for files that the running node deletes meanwhile.
    run("cp", "-a", f"{node.data}/.", copy.data, check=False)


def expect_refused(copy: Node) -> None:
    """Asserts that the copy exits by itself and reports the reason."""
    until(f"{copy.name} exits", 30, lambda: not copy.is_running())
    last_line = copy.output().strip().splitlines()[-1]
    print(f"  {last_line}")
    assert copy.exit_status() != 0 and "in use in another directory" in last_line


def leader(cluster: Cluster, ask: Node | None = None) -> Node | None:
    """Returns the leader of the control plane, or `None`."""
    # Until there is a cluster map, the leader is listed by its store id.
    name = (ask.view() if ask else any_view(cluster))["control"]
    return next((node for node in cluster.nodes if node.name == name), None)


def test_twin(cluster: Cluster) -> None:
    """The data directory of the control plane's leader is copied and started as another node: beside the
    original, while the original restarts, and while there is no leader. The copy never participates.
    """
    nodes = cluster.start(3)
    clients = Clients(cluster, 24)
    first = until("the control plane has a leader", 30, lambda: leader(cluster))
    others = [node for node in cluster.nodes if node is not first]
    copy = cluster.add("--join", others[0].peer)
    copy_data(first, copy)
    copy.launch()
    expect_refused(copy)
    print(f"  {first.name} is killed and started again while its copy starts")
    copy_data(first, copy)
    first.kill()
    copy.launch()
    began = time.monotonic()
    first.start()
    print(f"  {first.name} was ready {time.monotonic() - began:.1f} s after its start")
    expect_refused(copy)
    print("  all nodes are killed; the copy and one other node start without a leader")
    copy_data(first, copy)
    for node in [first, *others]:
        node.kill()
    copy.launch()
    others[0].start()
    # With the copy's vote there would be a majority.
    assert others[0].attempt("NAMESPACE", "CREATE", "twin", timeout=6) != "OK", "the copy has voted"
    first.start()
    expect_refused(copy)
    others[1].start()
    wait_healthy(nodes, HEALTHY_SECONDS)
    clients.check_history()


def test_moved(cluster: Cluster) -> None:
    """All nodes restart with new peer ports: first with the new list of peers, then with the address of one
    peer. No write is lost.
    """
    first, second, _ = cluster.start(3)
    for port, by_list in [(7479, True), (7579, False)]:
        assert first.attempt("SET", f"before:{port}", "x", timeout=10) == "OK"
        for node in cluster.nodes:
            node.stop()
            node.peer_port = port
        began = time.monotonic()
        for node in cluster.nodes:
            join = [] if node is first else ["--join", first.peer]
            node.bootstrap = peers_flag(cluster.nodes) if by_list else join
            node.start()
        wait_healthy(cluster.nodes, HEALTHY_SECONDS)
        print(f"  healthy {time.monotonic() - began:.1f} s after all nodes moved to port {port}")
        until("the map has the new addresses", 60, lambda: all(node["peer"].endswith(f":{port}") for node in any_view(cluster)["nodes"]))
        assert second.attempt("GET", f"before:{port}", timeout=10) == "x"


class Authority:
    """A certificate authority for short-lived certificates."""

    def __init__(self, folder: str) -> None:
        self.folder = folder
        os.makedirs(folder)
        self.file = os.path.join(folder, "authority.pem")
        self.key = os.path.join(folder, "authority.key")
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=faults", "-keyout", self.key, "-out", self.file)
        self.settings = os.path.join(folder, "ca.cnf")
        with open(self.settings, "w") as settings:
            settings.write("[ca]\ndefault_ca=own\n[own]\n" + f"database={folder}/index\nnew_certs_dir={folder}\nrand_serial=yes\n"
                           "default_md=sha256\npolicy=any\nunique_subject=no\n[any]\ncommonName=supplied\n")
        open(os.path.join(folder, "index"), "w").close()

    def sign(self, node: Node, seconds: int) -> None:
        """Replaces the node's key and certificate with new ones that are valid for `seconds`."""
        prefix = os.path.join(self.folder, node.name)
        end = time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() + seconds))
        begin = time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() - 60))
        extensions = f"{prefix}.ext"
        with open(extensions, "w") as file:
            file.write(f"subjectAltName=IP:{node.host}\nextendedKeyUsage=serverAuth,clientAuth\n")
        run("openssl", "req", "-new", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={node.name}", "-keyout", f"{prefix}.key.new", "-out", f"{prefix}.csr")
        run("openssl", "ca", "-batch", "-notext", "-config", self.settings, "-cert", self.file, "-keyfile", self.key, "-extfile", extensions,
            "-startdate", begin, "-enddate", end, "-in", f"{prefix}.csr", "-out", f"{prefix}.pem.new")
        for kind in ("key", "pem"):
            os.rename(f"{prefix}.{kind}.new", f"{prefix}.{kind}")
        node.flags = ["--cluster-tls-certificate", f"{prefix}.pem", "--cluster-tls-key", f"{prefix}.key", "--cluster-tls-authority", self.file]


def test_renewed(cluster: Cluster) -> None:
    """Certificates are replaced while all nodes run. Nodes can still reconnect after the original
    certificates have expired.
    """
    authority = Authority(os.path.join(cluster.directory, "tls"))
    for node in cluster.add_founders(3):
        authority.sign(node, CERTIFICATE_SECONDS)
    expired = time.monotonic() + CERTIFICATE_SECONDS
    start_together(cluster.nodes)
    until("half of the certificates' lifetime has passed", CERTIFICATE_SECONDS, lambda: time.monotonic() > expired - CERTIFICATE_SECONDS / 2)
    for node in cluster.nodes:
        authority.sign(node, 3600)
    until("the first certificates have expired", CERTIFICATE_SECONDS, lambda: time.monotonic() > expired + 2)
    alone = busiest_first(cluster)[0]
    print(f"  {alone.name} is cut off for a moment, after the first certificates have expired")
    cluster.isolate(alone)
    until("the isolated node is unreachable", 20, lambda: not all(node["reachable"] for node in any_view(cluster)["nodes"]))
    cluster.net.heal()
    wait_healthy(cluster.nodes, HEALTHY_SECONDS)
    for node in cluster.nodes:
        assert node.attempt("SET", f"by:{node.number}", "x", timeout=10) == "OK"


def start_with_slow_syncs(cluster: Cluster, milliseconds: int) -> Node:
    """Starts the cluster with every sync delayed by `milliseconds`. Returns the control plane's leader."""
    library = build_library(cluster.directory)
    began = time.monotonic()
    for node in cluster.add_founders(3):
        preload(node, library).sync_delay_ms = milliseconds
        node.launch()
    for node in cluster.nodes:
        node.wait_ready(120)
    first = until("the control plane has a leader", 240, lambda: leader(cluster), every=0.2)
    print(f"  with syncs of {milliseconds} ms {first.name} leads {time.monotonic() - began:.0f} s after the start")
    return first


def change_map(node: Node) -> None:
    """Changes the cluster map, which needs a majority. An attempt with an unknown outcome may have succeeded.
    """
    def made() -> bool:
        reply = node.attempt("NAMESPACE", "CREATE", "slow", timeout=60)
        return reply == "OK" or "already" in str(reply)
    until("a namespace is created", 240, made, every=0.5)


def test_slow_disks(cluster: Cluster) -> None:
    """Syncs take 350 ms on all nodes. The control plane elects a leader, and another after that one is
    killed.
    """
    first = start_with_slow_syncs(cluster, 350)
    first.kill()
    began = time.monotonic()

    def another() -> Node | None:
        found = leader(cluster)
        return found if found is not first else None

    second = until("another node leads", 240, another, every=0.2)
    print(f"  {first.name} was killed, {second.name} leads after {time.monotonic() - began:.0f} s")
    change_map(second)
    first.start(seconds=120)
    until("the restarted node knows the leader", 240, lambda: leader(cluster, first), every=0.2)


def test_slowest_disks(cluster: Cluster) -> None:
    """Syncs take 2 s. The control plane still elects a leader and accepts changes."""
    change_map(start_with_slow_syncs(cluster, 2000))


def hint_bytes(node: Node) -> float:
    lines = node.get("/metrics").splitlines()
    return float(next(line for line in lines if line.startswith("kvorum_hints_bytes ")).split()[1])


def test_dropped_hints(cluster: Cluster) -> None:
    """Regression test: a hint for a dropped namespace was never accepted, and blocked the later hints for its node."""
    coordinator, _, absent = cluster.start(3)
    absent.stop()
    for name in ("dropped", "kept"):
        coordinator.call("NAMESPACE", "CREATE", name, "mode", "available", "shards", 1)

    with coordinator.connect() as connection:
        for name in ("dropped", "kept"):
            before = hint_bytes(coordinator)
            connection.call("SELECT", name)
            until("the write succeeds", 60, lambda: connection.pipeline(["SET", "key", "value"]) == ["OK"])
            until("the write has left a hint", 60, lambda: hint_bytes(coordinator) > before)
    coordinator.call("NAMESPACE", "DROP", "dropped")

    absent.start()
    until("all hints are gone", 60, lambda: hint_bytes(coordinator) == 0)
