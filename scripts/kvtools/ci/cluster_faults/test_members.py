"""Scenarios with a copied data directory, changed addresses, expiring certificates and slow syncs."""

import os
import shutil
import subprocess
import time

from kvtools.harness.cluster_net import run, until

# The lifetime of the first certificates. They are renewed after half of it.
CERTIFICATE_SECONDS = 30

# Wrappers that delay `fsync` and `fdatasync` by SYNC_DELAY_MS.
SLOW_SYNC = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>
static void delay(void) {
    const char *text = getenv("SYNC_DELAY_MS");
    long ms = text ? atol(text) : 0;
    struct timespec rest = {ms / 1000, ms % 1000 * 1000000};
    while (nanosleep(&rest, &rest)) {}
}
int fsync(int file) { delay(); return ((int (*)(int))dlsym(RTLD_NEXT, "fsync"))(file); }
int fdatasync(int file) { delay(); return ((int (*)(int))dlsym(RTLD_NEXT, "fdatasync"))(file); }
"""


def copy_data(node, copy):
    """Copies the data directory of a node that may be running, as an operator might."""
    shutil.rmtree(copy.data, ignore_errors=True)
    os.makedirs(copy.data)
    # The copy may fail for files that the running node deletes meanwhile.
    run("cp", "-a", f"{node.data}/.", copy.data, check=False)


def expect_refused(copy, seconds=30):
    """Asserts that the copy exits by itself and reports the reason."""
    until(f"n{copy.number} exits", seconds, lambda: not copy.is_running())
    last_line = copy.tail().strip().splitlines()[-1]
    print(f"  {last_line}")
    if copy.process.returncode == 0 or "in use in another directory" not in last_line:
        raise AssertionError(f"the copy exited with {copy.process.returncode}: {copy.tail()}")


def leader(cluster, ask=None):
    """Returns the leader of the control plane, or `None`."""
    status = cluster.status(ask)
    name = status and status["control"]
    # Until there is a cluster map, the leader is listed by its store id.
    return cluster.node(int(name[1:])) if name and name.startswith("n") else None


def twin_under_load(cluster):
    """Runs the scenario, and returns the clients, whose histories the caller must check."""
    cluster.start()
    clients = cluster.torture(24, nodes=cluster.nodes[:])
    first = until("the control plane has a leader", 30, lambda: leader(cluster))
    others = [node for node in cluster.nodes if node is not first]
    copy = cluster.add()
    copy_data(first, copy)
    copy.launch(join=others[0].number)
    expect_refused(copy)
    print(f"  n{first.number} is killed and started again while its copy starts")
    copy_data(first, copy)
    first.kill()
    copy.launch(join=others[0].number)
    began = time.monotonic()
    first.start()
    print(f"  n{first.number} was ready {time.monotonic() - began:.1f} s after its start")
    expect_refused(copy)
    print("  all nodes are killed; the copy and one other node start without a leader")
    copy_data(first, copy)
    for node in [first, *others]:
        node.kill()
    copy.launch(join=others[0].number)
    others[0].start()
    # With the copy's vote there would be a majority.
    if others[0].call("NAMESPACE", "CREATE", "twin", timeout=6) == "+OK":
        raise AssertionError("the copy has voted")
    first.start()
    expect_refused(copy)
    others[1].start()
    cluster.nodes.remove(copy)
    cluster.wait_healthy()
    return clients


def moved(cluster):
    """All nodes restart with new peer ports: first with the new list of peers, then with the address of one
    peer. No write is lost.
    """
    cluster.start()
    for port, by_list in [(7479, True), (7579, False)]:
        written = cluster.node(1).call("SET", f"before:{port}", "x", timeout=10)
        if written != "+OK":
            raise AssertionError(f"SET: {written}")
        for node in cluster.nodes:
            node.stop()
        cluster.port = port
        began = time.monotonic()
        for node in cluster.nodes:
            node.start(alone=not by_list and node.number == 1, join=None if by_list or node.number == 1 else 1)
        cluster.wait_healthy()
        print(f"  healthy {time.monotonic() - began:.1f} s after all nodes moved to port {port}")
        until("the map has the new addresses", 60, lambda: all(node["peer"].endswith(f":{port}") for node in cluster.status()["nodes"]))
        read = cluster.node(2).call("GET", f"before:{port}", timeout=10)
        if read != "x":
            raise AssertionError(f"GET: {read}")


class Authority:
    """A certificate authority for short-lived certificates."""

    def __init__(self, folder):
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

    def sign(self, node, seconds):
        """Replaces the node's key and certificate with new ones that are valid for `seconds`."""
        prefix = os.path.join(self.folder, f"n{node.number}")
        end = time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() + seconds))
        begin = time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() - 60))
        extensions = f"{prefix}.ext"
        with open(extensions, "w") as file:
            file.write(f"subjectAltName=IP:{node.address}\nextendedKeyUsage=serverAuth,clientAuth\n")
        run("openssl", "req", "-new", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN=n{node.number}", "-keyout", f"{prefix}.key.new", "-out", f"{prefix}.csr")
        run("openssl", "ca", "-batch", "-notext", "-config", self.settings, "-cert", self.file, "-keyfile", self.key, "-extfile", extensions,
            "-startdate", begin, "-enddate", end, "-in", f"{prefix}.csr", "-out", f"{prefix}.pem.new")
        for kind in ("key", "pem"):
            os.rename(f"{prefix}.{kind}.new", f"{prefix}.{kind}")
        node.flags = ["--cluster-tls-certificate", f"{prefix}.pem", "--cluster-tls-key", f"{prefix}.key", "--cluster-tls-authority", self.file]


def renewed(cluster):
    """Certificates are replaced while all nodes run. Nodes can still reconnect after the original
    certificates have expired.
    """
    authority = Authority(os.path.join(cluster.dir, "tls"))
    for node in cluster.nodes:
        authority.sign(node, CERTIFICATE_SECONDS)
    expired = time.monotonic() + CERTIFICATE_SECONDS
    cluster.start()
    until("half of the certificates' lifetime has passed", CERTIFICATE_SECONDS, lambda: time.monotonic() > expired - CERTIFICATE_SECONDS / 2)
    for node in cluster.nodes:
        authority.sign(node, 3600)
    until("the first certificates have expired", CERTIFICATE_SECONDS, lambda: time.monotonic() > expired + 2)
    alone = cluster.busiest().number
    print(f"  n{alone} is cut off for a moment, after the first certificates have expired")
    cluster.net.part([alone], [number for number in cluster.net.numbers if number != alone])
    until("the isolated node is unreachable", 20, lambda: not all(node["reachable"] for node in cluster.status()["nodes"]))
    cluster.net.heal()
    cluster.wait_healthy()
    for node in cluster.nodes:
        written = node.call("SET", f"by:{node.number}", "x", timeout=10)
        if written != "+OK":
            raise AssertionError(f"SET by n{node.number}: {written}")


def start_with_slow_syncs(cluster, milliseconds):
    """Starts the cluster with every sync delayed by `milliseconds`. Returns the control plane's leader."""
    library = os.path.join(cluster.dir, "slow_sync")
    with open(f"{library}.c", "w") as source:
        source.write(SLOW_SYNC)
    subprocess.run(["cc", "-shared", "-fPIC", "-O1", "-o", f"{library}.so", f"{library}.c", "-ldl"], check=True)
    for node in cluster.nodes:
        node.environment = {"LD_PRELOAD": f"{library}.so", "SYNC_DELAY_MS": str(milliseconds)}
    began = time.monotonic()
    started = [node.launch() for node in cluster.nodes]
    for ready in started:
        until("a node is ready", 120, ready)
    first = until("the control plane has a leader", 240, lambda: leader(cluster), every=0.2)
    print(f"  with syncs of {milliseconds} ms n{first.number} leads {time.monotonic() - began:.0f} s after the start")
    return first


def change_map(node):
    """Changes the cluster map, which needs a majority. An attempt with an unknown outcome may have succeeded.
    """
    def made():
        answer = node.call("NAMESPACE", "CREATE", "slow", timeout=60)
        return answer is not None and (answer == "+OK" or "already" in answer)
    until("a namespace is created", 240, made, every=0.5)


def slow_disks(cluster):
    """Syncs take 350 ms on all nodes. The control plane elects a leader, and another after that one is
    killed.
    """
    first = start_with_slow_syncs(cluster, 350)
    first.kill()
    began = time.monotonic()

    def another():
        found = leader(cluster)
        return found if found is not first else None

    second = until("another node leads", 240, another, every=0.2)
    print(f"  n{first.number} was killed, n{second.number} leads after {time.monotonic() - began:.0f} s")
    change_map(second)
    first.start(seconds=120)
    until("the restarted node knows the leader", 240, lambda: leader(cluster, first), every=0.2)


def slowest_disks(cluster):
    """Syncs take 2 s. The control plane still elects a leader and accepts changes."""
    change_map(start_with_slow_syncs(cluster, 2000))
