"""Runs the pods of the StatefulSet on standard input with its arguments, environment, user, probes and hook.

Each start of a pod gets a new network namespace and address. A private hosts file takes the place of DNS.
"""

import os
import re
import shutil
import ssl
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection, HTTPSConnection
from typing import Any

import yaml

from kvtools.harness.cluster import Cluster
from kvtools.harness.processes import kill, run
from kvtools.harness.wait import until

OBJECTS = {(item["kind"], item["metadata"]["name"]): item["spec"] for item in yaml.safe_load_all(sys.stdin) if "spec" in item}
STATEFUL_SET = OBJECTS["StatefulSet", "kvorum"]
HEADLESS = OBJECTS["Service", STATEFUL_SET["serviceName"]]
POD = STATEFUL_SET["template"]["spec"]
[CONTAINER] = POD["containers"]
PORTS = {port["name"]: port["containerPort"] for port in CONTAINER["ports"]}
USER = POD["securityContext"]
NAMESPACE = "shop"
DOMAIN = f"{STATEFUL_SET['serviceName']}.{NAMESPACE}.svc"
LOCALHOST = "127.0.0.1 localhost\n"
PRIVATE_NAMES = 'mount --bind hosts /etc/hosts && mount --bind nsswitch.conf /etc/nsswitch.conf && exec "$@"'


class Pod:
    def __init__(self, cluster: "StatefulSet", ordinal: int, zone: str) -> None:
        self.cluster, self.name, self.zone = cluster, f"kvorum-{ordinal}", zone
        self.root = cluster.directory / self.name
        self.mounts = {mount["name"]: self.root / mount["mountPath"].lstrip("/") for mount in CONTAINER["volumeMounts"]}
        self.mounts["secrets"].mkdir(parents=True)
        for key in ("password", "cluster-secret"):
            (self.mounts["secrets"] / key).write_text(f"the-{key}-of-this-test")
        if "tls" in self.mounts:
            shutil.copytree(cluster.directory / "tls", self.mounts["tls"])
        self.new_volume()
        self.start()

    def new_volume(self) -> None:
        volume = self.mounts["data"]
        shutil.rmtree(volume, ignore_errors=True)
        (volume / "lost+found").mkdir(parents=True)
        os.chown(volume, 0, USER["fsGroup"])
        volume.chmod(0o2775)

    def environment(self) -> dict[str, str]:
        fields = {"metadata.name": self.name, "metadata.namespace": NAMESPACE, "metadata.labels['topology.kubernetes.io/zone']": self.zone}
        values = {"PATH": os.environ["PATH"]}
        for variable in CONTAINER["env"]:
            value = variable["value"] if "value" in variable else fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            value = re.sub(r"\$\((\w+)\)", lambda match: values[match[1]], value)
            values[variable["name"]] = f"{self.root}{value}" if value.startswith("/") else value
        return values

    def spawn(self, words: list[str], output: Any) -> subprocess.Popen[bytes]:
        # `ip netns exec` also creates a mount namespace, so the mounts affect only this process.
        enter = ["ip", "netns", "exec", self.cluster.net.space(self.number), "sh", "-c", PRIVATE_NAMES, "-"]
        user = ["setpriv", f"--reuid={USER['runAsUser']}", f"--regid={USER['runAsGroup']}", "--clear-groups", "--no-new-privs"]
        return subprocess.Popen([*enter, *user, "./kvorum", *words], cwd=self.cluster.directory, env=self.environment(), stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def start(self) -> None:
        self.number: int = next(self.cluster.numbers)
        self.address: str = self.cluster.net.address(self.number)
        with self.root.with_suffix(".log").open("ab") as log:
            self.process = self.spawn(CONTAINER["args"], log)
        self.cluster.cleanup.callback(kill, self.process)

    def pre_stop(self, *flags: str) -> bool:
        return self.spawn([*CONTAINER["lifecycle"]["preStop"]["exec"]["command"][1:], *flags], subprocess.DEVNULL).wait(300) == 0

    def terminate(self) -> None:
        assert self.pre_stop()
        self.process.terminate()
        assert self.process.wait(POD["terminationGracePeriodSeconds"]) == 0

    def kill(self) -> None:
        kill(self.process)

    def execute(self, command: str) -> str:
        """Runs a subcommand as `kubectl exec` would."""
        words = command.split()
        if "tls" in self.mounts and "--resp" not in words:
            words = ["cli", "--resp", "localhost:6379", *words[1:]] if words[0] == "cli" else [*words, "--http", "localhost:8379"]
        process = self.spawn(words, subprocess.PIPE)
        output, errors = process.communicate(timeout=300)
        assert process.returncode == 0, f"{command}: {output!r} {errors!r}"
        return output.decode(errors="replace").strip()

    def passes(self, probe: str) -> bool:
        assert self.process.poll() is None, f"{self.name} has exited"
        request = CONTAINER[probe]["httpGet"]
        address = f"{self.address}:{PORTS[request['port']]}"
        # The kubelet does not verify certificates.
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        try:
            with closing(HTTPSConnection(address, timeout=60, context=tls) if request["scheme"] == "HTTPS" else HTTPConnection(address, timeout=60)) as connection:
                connection.request("GET", request["path"])
                return connection.getresponse().status == 200
        except OSError:
            return False


class StatefulSet(Cluster):
    def __init__(self) -> None:
        super().__init__(namespaces=11)
        self.numbers = iter(self.net.numbers)
        self.pods: list[Pod] = []
        self.directory.chmod(0o755)
        shutil.copy(self.program, self.directory / "kvorum")
        (self.directory / "nsswitch.conf").write_text("hosts: files\n")
        (self.directory / "hosts").write_text(LOCALHOST)
        tls = self.directory / "tls"
        tls.mkdir()
        options = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=kvorum -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:*.{DOMAIN},DNS:localhost"
        run("openssl", "req", "-x509", *options.split(), "-keyout", f"{tls}/tls.key", "-out", f"{tls}/tls.crt")
        (tls / "tls.key").chmod(0o644)
        shutil.copy(tls / "tls.crt", tls / "ca.crt")

    def wait_for(self, probe: str) -> None:
        until(f"all pods pass their {probe}", 180, lambda: all(pod.passes(probe) for pod in self.pods), every=0.2)

    def publish_names(self) -> None:
        """Updates the names only after the pods have started with missing or outdated ones, and waits for readiness."""
        self.wait_for("startupProbe")
        published = [pod for pod in self.pods if HEADLESS.get("publishNotReadyAddresses") or pod.passes("readinessProbe")]
        (self.directory / "hosts").write_text(LOCALHOST + "".join(f"{pod.address} {pod.name}.{DOMAIN}\n" for pod in published))
        self.wait_for("readinessProbe")

    def check_data(self, step: str) -> None:
        for pod in self.pods:
            assert pod.execute("cli GET greeting") == "hello", step
        print(f"ok: {step}", flush=True)


def check_references() -> None:
    """Checks the relations between the objects, which no schema covers."""
    labels = STATEFUL_SET["template"]["metadata"]["labels"]
    for spec in OBJECTS.values():
        assert spec["selector"].get("matchLabels", spec["selector"]) == labels
        assert all(PORTS[port["targetPort"]] == port["port"] for port in spec.get("ports", []))
    assert HEADLESS["clusterIP"] == "None" and STATEFUL_SET["podManagementPolicy"] == "Parallel"
    assert OBJECTS["PodDisruptionBudget", "kvorum"]["maxUnavailable"] * 2 < STATEFUL_SET["replicas"]


def lifecycle(cluster: StatefulSet) -> None:
    pods = cluster.pods
    pods.extend(Pod(cluster, ordinal, f"zone-{ordinal}" if ordinal else "") for ordinal in range(STATEFUL_SET["replicas"]))
    cluster.wait_for("startupProbe")
    assert all(pod.passes("livenessProbe") and not pod.passes("readinessProbe") for pod in pods)
    cluster.publish_names()
    assert pods[0].execute("cli SET greeting hello") == "OK"
    until("the zones are known", 60, lambda: "zone-2" in pods[0].execute("cluster status"))
    assert pods[0].execute("backup -").startswith("kvorum backup 2")
    cluster.check_data("a first start with late names")
    if "sentinel" in PORTS:
        assert DOMAIN in pods[0].execute("cli --resp localhost:26379 SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
    for pod in reversed(pods):
        pod.terminate()
        pod.start()
        cluster.publish_names()
    cluster.check_data("a rolling update")
    pods[1].kill()
    until("the hook keeps a second pod from stopping", 60, lambda: not pods[2].pre_stop("--wait", "0"))
    pods[2].kill()
    until("a pod without a majority is not ready", 120, lambda: not pods[0].passes("readinessProbe"))
    assert pods[0].passes("livenessProbe")
    pods[0].kill()
    for pod in pods:
        pod.start()
    cluster.publish_names()
    cluster.check_data("all pods killed and moved")
    pods.append(Pod(cluster, 3, "zone-1"))
    cluster.publish_names()
    cluster.check_data("a fourth pod")
    pods[0].execute("cluster remove kvorum-3")
    pods.pop().kill()
    pods[1].execute("cluster may-stop kvorum-0 --wait 120")
    pods[0].kill()
    pods[0].new_volume()
    pods[0].start()
    cluster.publish_names()
    cluster.check_data("a removed pod and a lost volume")
    pods[0].execute("cluster verify")


def main() -> None:
    check_references()
    os.umask(0o022)
    with StatefulSet() as cluster:
        try:
            lifecycle(cluster)
        except Exception:
            print(cluster.logs())
            raise


if __name__ == "__main__":
    main()
