"""Runs etcd, the API server, the scheduler and the controller manager of Kubernetes on loopback."""

import json
import os
import ssl
import subprocess
from contextlib import closing
from http.client import HTTPSConnection
from typing import Any

from kvtools.harness.cluster import Cluster
from kvtools.harness.network import free_ports
from kvtools.harness.processes import kill, run
from kvtools.harness.wait import until

NAMESPACE = "default"
CORE = f"/api/v1/namespaces/{NAMESPACE}"

Object = dict[str, Any]


class ControlPlane:
    """Its processes and files belong to `owner`."""

    def __init__(self, owner: Cluster) -> None:
        self.owner = owner
        self.directory = owner.directory / "kubernetes"
        self.directory.mkdir()
        self.token = os.urandom(16).hex()
        [self.port] = free_ports(1)

        self.start_api_server(self.start_etcd())
        self.write_kubeconfig()
        common = ["--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"]
        self.spawn("kube-scheduler", *common)
        # The machines of the stand-in send no heartbeats.
        self.spawn("kube-controller-manager", *common, "--controllers=*,-node-lifecycle-controller", "--pvclaimbinder-sync-period=1s", "--flex-volume-plugin-dir=plugins")

    def spawn(self, *words: str) -> None:
        with (self.directory / f"{words[0]}.log").open("wb") as log:
            process = subprocess.Popen(words, cwd=self.directory, env={"PATH": os.environ["PATH"]}, stdout=log, stderr=log)
        self.owner.cleanup.callback(kill, process)

    def start_etcd(self) -> str:
        client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        self.spawn(
            "etcd", "--data-dir=etcd", f"--listen-client-urls={client}", f"--advertise-client-urls={client}",
            f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}",
        )
        return client

    def start_api_server(self, etcd: str) -> None:
        options = "-newkey rsa:2048 -nodes -subj /CN=kubernetes -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out certificate.pem"
        run("openssl", "req", "-x509", *options.split(), cwd=self.directory)
        (self.directory / "tokens").write_text(f"{self.token},admin,1,system:masters\n")
        self.tls = ssl.create_default_context(cafile=self.directory / "certificate.pem")

        self.spawn(
            "kube-apiserver", f"--etcd-servers={etcd}", "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", f"--secure-port={self.port}",
            "--endpoint-reconciler-type=none", "--tls-cert-file=certificate.pem", "--tls-private-key-file=key.pem", "--token-auth-file=tokens",
            "--service-account-key-file=key.pem", "--service-account-signing-key-file=key.pem", "--service-account-issuer=test",
            "--service-cluster-ip-range=10.96.0.0/24", "--disable-admission-plugins=TaintNodesByCondition",
        )
        log = self.directory / "kube-apiserver.log"
        until("the API server is ready", 300, lambda: self.exchange("GET", CORE)[0] == 200, every=0.5, explain=lambda: log.read_text()[-2000:])

    def write_kubeconfig(self) -> None:
        server = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": str(self.directory / "certificate.pem")}
        configuration = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
            "current-context": "test",
        }
        (self.directory / "kubeconfig").touch(mode=0o600)
        (self.directory / "kubeconfig").write_text(json.dumps(configuration))

    def exchange(self, method: str, path: str, body: Object | None = None) -> tuple[int, bytes]:
        """Returns the status 0 if there is no response."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        try:
            with closing(HTTPSConnection("127.0.0.1", self.port, timeout=60, context=self.tls)) as connection:
                connection.request(method, path, json.dumps(body) if body else None, headers)
                response = connection.getresponse()
                return response.status, response.read()
        except OSError:
            return 0, b""

    def request(self, method: str, path: str, body: Object | None = None) -> Object | None:
        """Returns `None` if the object does not exist, or has been replaced."""
        status, text = self.exchange(method, path, body)
        assert 200 <= status < 300 or status in (404, 409), f"{method} {path}: {status} {text!r}"
        return dict(json.loads(text)) if status < 300 else None

    def items(self, path: str) -> list[Object]:
        return list((self.request("GET", path) or {})["items"])

    def endpoints(self) -> list[tuple[str, Object]]:
        """Returns the endpoints that get traffic, each with the name of its Service."""
        slices = self.items(f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices")
        return [
            (part["metadata"]["labels"]["kubernetes.io/service-name"], endpoint)
            for part in slices
            for endpoint in part["endpoints"] or []
            if endpoint["conditions"]["ready"]
        ]

    def tool(self, *words: object) -> str:
        """Runs Helm or kubectl. The environment leads to no other cluster."""
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.directory), "KUBECONFIG": str(self.directory / "kubeconfig")}
        return run(*words, env=environment, cwd=self.directory, timeout=900)
