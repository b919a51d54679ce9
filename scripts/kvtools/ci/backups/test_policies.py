"""Regression tests with mocks of storages that refuse some requests."""

import os
from collections import Counter

import pytest

from kvtools.ci.backups.imitation import Imitation, header, refusal
from kvtools.ci.backups.object_storage import BUCKET, Rule
from kvtools.ci.backups.rig import Rig
from kvtools.harness.web import Request, Response


def creates_object(request: Request) -> bool:
    return request.method == ("POST" if "uploadId=" in request.path else "PUT")


def back_up_twice(rig: Rig, rule: Rule) -> None:
    rig.proxy.rule = rule
    [node] = rig.cluster.start(1)
    for _ in range(2):
        digest = rig.write_large(node)
        rig.backup(node)
    assert rig.call(rig.restored(rig.url), "DIGEST", "large") == digest


@pytest.mark.parametrize("kind", ["520", "522", "throttling"])
def test_passing_refusal(rig: Rig, kind: str) -> None:
    bucket = Imitation(f"/{BUCKET}")
    attempts = Counter[str]()

    def rule(request: Request) -> Response:
        attempts[request.method] += 1
        if attempts[request.method] > 1:
            return bucket(request)
        return refusal(400, "ThrottlingException") if kind == "throttling" else Response(int(kind))
    back_up_twice(rig, rule)


def test_unsigned_digest(rig: Rig) -> None:
    bucket = Imitation(f"/{BUCKET}")
    back_up_twice(rig, lambda request: refusal(403, "AccessDenied") if header(request, "content-md5") else bucket(request))


def test_kms(rig: Rig) -> None:
    bucket = Imitation(f"/{BUCKET}")
    os.environ.update(AWS_SERVER_SIDE_ENCRYPTION="aws:kms", AWS_SSE_KMS_KEY_ID="the-key")

    def rule(request: Request) -> Response:
        begins_object = "?uploads" in request.path or (request.method == "PUT" and "uploadId=" not in request.path)
        is_encrypted = header(request, "x-amz-server-side-encryption-aws-kms-key-id") == "the-key"
        return refusal(403, "AccessDenied") if begins_object and not is_encrypted else bucket(request)
    back_up_twice(rig, rule)


def test_lost_completion(rig: Rig) -> None:
    """Azure refuses a list of blocks that it has already committed."""
    bucket = Imitation(f"/{BUCKET}")
    completed: set[str] = set()

    def rule(request: Request) -> Response | None:
        if request.method != "POST" or "uploadId=" not in request.path:
            return bucket(request)
        if request.path in completed:
            return refusal(400, "InvalidBlockList")
        completed.add(request.path)
        bucket(request)
        return None
    back_up_twice(rig, rule)
    assert completed


@pytest.mark.parametrize("policy", ["retention", "condition"])
def test_no_overwriting(rig: Rig, policy: str) -> None:
    """The response to each creation is lost, and an object is damaged and replaced."""
    bucket = Imitation(f"/{BUCKET}")

    def rule(request: Request) -> Response | None:
        exists = request.path.partition("?")[0].removeprefix(f"/{BUCKET}/") in bucket.objects
        if request.method == "DELETE" and policy == "retention":
            return refusal(403, "RetentionPolicyNotMet")
        if not creates_object(request):
            return bucket(request)
        if policy == "condition" and not header(request, "if-none-match"):
            return refusal(403, "AccessDenied")
        if exists:
            return refusal(403, "RetentionPolicyNotMet") if policy == "retention" else refusal(412, "PreconditionFailed")
        response = bucket(request)
        return None if response.status == 200 else response
    back_up_twice(rig, rule)

    node = rig.cluster.nodes[0]
    [*_, newest] = (name for name, (body, _) in bucket.objects.items() if len(body) > 9 << 20)
    bucket.store(newest, bucket.objects[newest][0][::-1])
    rig.backup(node, "--verify")
    rig.restore_all()
