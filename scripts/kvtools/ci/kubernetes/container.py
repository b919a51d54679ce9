"""Runs the container of a pod as a process with its arguments, environment, user, volumes and probes.

The process gets a network namespace and a private hosts file, but no file system of its own. So each absolute path in its
environment is moved under a directory of the pod.
"""

import base64
import os
import re
import ssl
import subprocess
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import IO

from kvtools.ci.kubernetes.control_plane import CORE, ControlPlane, Object

PRIVATE_NAMES = 'mount --bind hosts /etc/hosts && mount --bind nsswitch.conf /etc/nsswitch.conf && exec "$@"'


class Container:
    def __init__(self, api: ControlPlane, pod: Object, number: int) -> None:
        """`number` is that of the pod's network namespace."""
        self.api = api
        self.pod = pod
        self.number = number
        self.directory = api.owner.directory
        [self.spec] = pod["spec"]["containers"]

        self.address = api.owner.net.address(number)
        self.root = self.directory / "pods" / pod["metadata"]["uid"]
        self.log = self.directory / f"{pod['metadata']['name']}.log"
        self.program = self.directory / "images" / self.spec["image"].rpartition(":")[2] / "kvorum"

    def prepare(self) -> bool:
        """Mounts the volumes. Returns whether they and the image exist."""
        self.root.mkdir(parents=True, exist_ok=True)
        volumes = {volume["name"]: volume for volume in self.pod["spec"].get("volumes", [])}
        mounted = [self.mount(volumes[mount["name"]], self.root / mount["mountPath"].lstrip("/")) for mount in self.spec.get("volumeMounts", [])]
        return all(mounted) and self.program.exists()

    def mount(self, volume: Object, place: Path) -> bool:
        if "persistentVolumeClaim" in volume:
            claim = self.api.request("GET", f"{CORE}/persistentvolumeclaims/{volume['persistentVolumeClaim']['claimName']}")
            if claim and not place.exists():
                place.symlink_to(self.disk(claim["spec"]["volumeName"]))
            return bool(claim)

        place.mkdir(parents=True, exist_ok=True)
        if "secret" not in volume:
            place.chmod(0o777)
            return True

        secret = self.api.request("GET", f"{CORE}/secrets/{volume['secret']['secretName']}")
        for key, value in (secret or {}).get("data", {}).items():
            (place / key).write_bytes(base64.b64decode(value))
        return bool(secret)

    def disk(self, name: str) -> Path:
        """Returns the root of a volume, which looks like that of a new file system."""
        root = self.directory / "volumes" / name
        (root / "lost+found").mkdir(parents=True, exist_ok=True)
        os.chown(root, 0, self.pod["spec"]["securityContext"]["fsGroup"])
        root.chmod(0o2775)
        return root

    def environment(self) -> dict[str, str]:
        metadata = self.pod["metadata"]
        fields = {"metadata.name": metadata["name"], "metadata.namespace": metadata["namespace"]}
        fields |= {f"metadata.labels['{name}']": value for name, value in metadata["labels"].items()}

        values = {"PATH": os.environ["PATH"]}
        for variable in self.spec["env"]:
            value = fields.get(variable["valueFrom"]["fieldRef"]["fieldPath"], "") if "valueFrom" in variable else variable.get("value", "")
            value = re.sub(r"\$\((\w+)\)", lambda match: values[match[1]], value)
            values[variable["name"]] = f"{self.root}{value}" if value.startswith("/") else value
        return values

    def spawn(self, arguments: list[str], output: int | IO[bytes]) -> subprocess.Popen[bytes]:
        """Runs the image's program in the pod."""
        # `ip netns exec` also creates a mount namespace, so the mounts affect only this process.
        enter = ["ip", "netns", "exec", self.api.owner.net.space(self.number), "sh", "-c", PRIVATE_NAMES, "-"]
        context = self.pod["spec"]["securityContext"]
        user = ["setpriv", f"--reuid={context['runAsUser']}", f"--regid={context['runAsGroup']}", "--clear-groups", "--no-new-privs"]
        words = [*enter, *user, str(self.program), *arguments]
        return subprocess.Popen(words, cwd=self.directory, env=self.environment(), stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def spawn_logged(self, arguments: list[str]) -> subprocess.Popen[bytes]:
        with self.log.open("ab") as log:
            return self.spawn(arguments, log)


class Probe:
    """One of the HTTP probes of a running container."""

    def __init__(self, container: Container, kind: str) -> None:
        self.spec = container.spec[kind]
        ports = {port["name"]: port["containerPort"] for port in container.spec["ports"]}
        self.address = f"{container.address}:{ports[self.spec['httpGet']['port']]}"

        self.due = 0.0
        self.failures = 0
        self.has_passed = False

    def poll(self) -> None:
        if time.monotonic() < self.due:
            return
        self.due = time.monotonic() + self.spec["periodSeconds"]
        self.failures = 0 if self.request() else self.failures + 1
        self.has_passed |= self.failures == 0

    def has_failed(self) -> bool:
        return bool(self.failures >= self.spec["failureThreshold"])

    def request(self) -> bool:
        # The kubelet does not verify certificates.
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname = False
        tls.verify_mode = ssl.CERT_NONE

        timeout = self.spec["timeoutSeconds"]
        is_secured = self.spec["httpGet"]["scheme"] == "HTTPS"
        connection = HTTPSConnection(self.address, timeout=timeout, context=tls) if is_secured else HTTPConnection(self.address, timeout=timeout)
        try:
            with closing(connection):
                connection.request("GET", self.spec["httpGet"]["path"])
                return connection.getresponse().status == 200
        except (OSError, HTTPException):
            return False
