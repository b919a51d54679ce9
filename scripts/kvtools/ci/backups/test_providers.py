"""Other providers, roles, encryption and long trouble. Every service is a mock or an emulator on loopback."""

import base64
import hmac
import json
import os
import subprocess
import threading
import time
from collections import Counter
from email.utils import formatdate
from pathlib import Path

import pytest

from kvtools.ci.backups.imitation import Imitation, header, refusal
from kvtools.ci.backups.object_storage import BUCKET, KEY, SECRET, Proxy
from kvtools.ci.backups.rig import Rig
from kvtools.harness.network import free_ports
from kvtools.harness.paths import ROOT
from kvtools.harness.processes import kill
from kvtools.harness.wait import until
from kvtools.harness.web import Request, Response


def round_trip(rig: Rig, *flags: str) -> None:
    [node] = rig.cluster.start(1)
    rig.call(node, "SET", "large", "small")
    rig.backup(node, *flags)
    digest = rig.write_large(node)
    first = int(time.time())
    until("the first backup has expired", 60, lambda: int(time.time()) > first + 2)
    rig.backup(node, "--keep", "1s", *flags)
    assert len(rig.output("backup", rig.url, "--list", *flags).splitlines()) == 1
    assert rig.call(rig.restored(rig.url, *flags), "DIGEST", "large") == digest


@pytest.mark.parametrize("provider", ["ceph", "backblaze"])
def test_stale_lock(rig: Rig, provider: str) -> None:
    bucket = Imitation(f"/{BUCKET}")
    bucket.store(f"{rig.prefix}/lock", b"of a killed run\n")["last-modified"] = formatdate(time.time() - 601, usegmt=True)

    def rule(request: Request) -> Response:
        if provider == "backblaze" and (header(request, "if-match") or header(request, "if-none-match")):
            return refusal(501, "NotImplemented")
        return refusal(412, "PreconditionFailed") if '"' in header(request, "if-match") else bucket(request)
    rig.proxy.rule = rule
    round_trip(rig)


def test_virtual_host_behind_proxy(rig: Rig) -> None:
    rig.proxy.rule = Imitation("")
    host = f"localhost:{rig.proxy.server_port}"
    round_trip(rig, "--s3-endpoint", f"http://{host}", "--s3-addressing", "host", "--backup-proxy", rig.proxy.url)
    assert set(rig.proxy.tunnels) == {f"{BUCKET}.{host}"}


@pytest.mark.parametrize("credentials", ["key", "role"])
def test_google(rig: Rig, credentials: str) -> None:
    bucket, service = Imitation(f"/{BUCKET}"), Proxy(None)
    service.rule = lambda _: Response(200, body=b'{"access_token": "of-the-role", "expires_in": 3600}')
    expected = "Bearer of-the-role" if credentials == "role" else "Bearer ey"
    rig.proxy.rule = lambda request: bucket(request) if header(request, "authorization").startswith(expected) else Response(401)
    host, file = service.url.removeprefix("http://"), Path(rig.cluster.directory, "account.json")
    os.environ.update(GOOGLE_BASE_URL=rig.proxy.url, GCE_METADATA_HOST=host, GCE_METADATA_IP=host)
    rig.url = rig.url.replace("s3:", "gs:")
    rig.output("check", rig.url, error="no keys for Google")
    if credentials == "key":
        key = subprocess.check_output(["openssl", "genpkey", "-quiet", "-algorithm", "RSA"], text=True)
        file.write_text(json.dumps({"type": "service_account", "private_key": key, "private_key_id": "1", "client_email": "backups@example.com"}))
        os.environ["GOOGLE_APPLICATION_CREDENTIALS"] = str(file)
    with pytest.MonkeyPatch.context() as patch:
        # The library would prefer the developer's login to the role.
        patch.setenv("HOME", str(rig.cluster.directory))
        round_trip(rig, f"--backup-role={credentials == 'role'}")


def test_azure(rig: Rig) -> None:
    tools = ROOT / "target/peers/azurite"
    if not (tools / "node_modules/azurite").exists():
        subprocess.run(["npm", "install", "--prefix", str(tools), "--silent", "--no-fund", "--no-audit", "azurite@3"], check=True)
    [port], key = free_ports(1), base64.b64encode(SECRET.encode()).decode()
    words = f"--blobHost 127.0.0.1 --blobPort {port} --inMemoryPersistence --disableTelemetry --skipApiVersionCheck --silent".split()
    emulator = subprocess.Popen([tools / "node_modules/.bin/azurite-blob", *words], cwd=rig.cluster.directory, env=os.environ | {"AZURITE_ACCOUNTS": f"shop:{key}"})
    rig.cluster.cleanup.callback(kill, emulator)
    headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
    signed = "PUT" + "\n" * 12 + "".join(f"{name}:{value}\n" for name, value in headers.items()) + f"/shop/shop/{BUCKET}\nrestype:container"
    headers["authorization"] = f"SharedKey shop:{base64.b64encode(hmac.digest(SECRET.encode(), signed.encode(), 'sha256')).decode()}"
    create = Request(f"127.0.0.1:{port}", "PUT", f"/shop/{BUCKET}?restype=container", b"", headers)
    until("the container exists", 120, lambda: create.attempt(timeout=60)[0] == 201, every=0.5)
    os.environ.update(AZURE_STORAGE_ACCOUNT_NAME="shop", AZURE_STORAGE_ENDPOINT=f"http://127.0.0.1:{port}/shop", AZURE_MSI_ENDPOINT=rig.proxy.url)
    rig.url = rig.url.replace("s3:", "az:")
    rig.output("check", rig.url, error="no keys for Azure")
    os.environ["AZURE_STORAGE_ACCOUNT_KEY"] = key
    round_trip(rig)


@pytest.mark.parametrize("kind", ["instance", "pod", "web"])
def test_role(rig: Rig, kind: str) -> None:
    bucket, service, asked = Imitation(f"/{BUCKET}"), Proxy(None), []
    keys = {"AccessKeyId": KEY, "SecretAccessKey": SECRET, "Token": "session", "SessionToken": "session", "Expiration": "2099-01-01T00:00:00Z"}

    def issue(request: Request) -> Response:
        asked.append(request.path)
        if request.path.startswith("/web"):
            fields = "".join(f"<{name}>{value}</{name}>" for name, value in keys.items())
            return Response(200, body=f"<R><AssumeRoleWithWebIdentityResult><Credentials>{fields}</Credentials></AssumeRoleWithWebIdentityResult></R>".encode())
        return Response(200, body=b"name" if request.path.endswith(("/token", "/")) else json.dumps(keys).encode())
    service.rule = issue
    rig.proxy.rule = lambda request: bucket(request) if header(request, "x-amz-security-token") == "session" else Response(403)
    token = Path(rig.cluster.directory, "token")
    token.write_text("of-the-pod")
    os.environ.update(AWS_ACCESS_KEY_ID="", AWS_EC2_METADATA_SERVICE_ENDPOINT=f"{service.url}/instance")
    if kind == "pod":
        os.environ.update(AWS_CONTAINER_CREDENTIALS_FULL_URI=f"{service.url}/pod", AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=str(token))
    if kind == "web":
        os.environ.update(AWS_ENDPOINT_URL_STS=f"{service.url}/web", AWS_WEB_IDENTITY_TOKEN_FILE=str(token), AWS_ROLE_ARN="role")
    rig.output("check", rig.url, error="no keys for S3")
    assert not asked
    round_trip(rig, "--backup-role=yes")
    assert asked and all(path.startswith(f"/{kind}") for path in asked)


def test_encryption(rig: Rig) -> None:
    def new_key(name: str) -> tuple[str, str]:
        file = f"{rig.cluster.directory}/{name}"
        subprocess.run(["age-keygen", "-o", file], check=True)
        return file, subprocess.check_output(["age-keygen", "-y", file], text=True).strip()
    [node], (old, old_public), (new, new_public) = rig.cluster.start(1), new_key("old"), new_key("new")
    digest = rig.write_large(node)
    rig.backup(node)
    rig.backup(node, "--backup-recipients", old_public)
    rig.backup(node, "--backup-recipients", new_public)
    rig.age_backups()
    rig.proxy.uploaded = 0
    rig.backup(node, "--backup-recipients", new_public, "--keep", "1s")
    assert rig.proxy.uploaded < 100_000
    for name in rig.objects("files"):
        subprocess.run(["age", "-d", "-i", new], input=rig.storage.call("GET", name).body, capture_output=True, check=True)
    rig.output("check", rig.url, error="--backup-identity-file")
    rig.output("check", rig.url, "--backup-identity-file", old, error="cannot decrypt")
    assert rig.call(rig.restored(rig.url, "--backup-identity-file", new), "DIGEST", "large") == digest


def test_trouble(rig: Rig) -> None:
    """One backup meets throttling, an expired token, a slow part and an error with the status 200."""
    [node], bucket, seen = rig.cluster.start(1), Imitation(f"/{BUCKET}"), Counter[str]()
    digest, keys, second_part = rig.write_large(node), Path(rig.cluster.directory, "keys"), threading.Event()
    keys.write_text(f"aws_access_key_id={KEY}\naws_secret_access_key={SECRET}\naws_session_token=old\n")

    def is_early(step: str, times: int) -> bool:
        seen[step] += 1
        return seen[step] <= times

    def rule(request: Request) -> Response:
        if "?uploads" in request.path and is_early("throttled", 8):
            return refusal(503, "SlowDown")
        if "?uploads" in request.path and header(request, "x-amz-security-token") == "old":
            keys.write_text(keys.read_text().replace("=old", "=new"))
            return refusal(400, "ExpiredToken")
        if "partNumber=2" in request.path:
            second_part.set()
        if "partNumber=1" in request.path:
            assert second_part.wait(120), "the parts are not sent in parallel"
            time.sleep(65)
        if request.method == "POST" and "uploadId" in request.path and is_early("completed", 1):
            return refusal(200, "InternalError")
        return bucket(request)
    rig.proxy.rule = rule
    rig.backup(node, "--s3-credentials-file", str(keys))
    assert seen["completed"] == 2 and rig.call(rig.restored(rig.url), "DIGEST", "large") == digest


def test_continued_restore(rig: Rig) -> None:
    [node], served = rig.cluster.start(1), []
    digest = rig.write_large(node)
    rig.backup(node)
    last = rig.storage.call("GET", rig.objects("backups")[0]).body.split(b"\nfile ")[-1].split()[1].decode()
    restored = rig.cluster.add()
    rig.proxy.rule = lambda request: Response(403) if last in request.path else request.send()
    rig.output("restore", rig.url, "--data", str(restored.data), error="status 403")

    def count(request: Request) -> Response:
        response = request.send()
        served.append(response)
        return response
    rig.proxy.rule = count
    rig.output("restore", rig.url, "--data", str(restored.data))
    assert sum(len(response.body) for response in served) < 1 << 20 and rig.call(restored.start(), "DIGEST", "large") == digest
