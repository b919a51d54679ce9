"""Checks the relations between the objects that the chart renders, which no schema covers."""

import re
import shutil
import tempfile
from pathlib import Path
from typing import Any

import yaml

from kvtools.harness.paths import ROOT
from kvtools.harness.processes import run

CHART = ROOT / "packaging/helm/kvorum"

# An application whose objects are named and labelled as `helm create` would do for the release `shop`.
APPLICATION = """
apiVersion: v1
kind: Service
metadata: { name: shop }
spec: { selector: { app.kubernetes.io/name: shop }, ports: [{ port: 80 }] }
---
apiVersion: v1
kind: Pod
metadata: { name: shop, labels: { app.kubernetes.io/name: shop, app.kubernetes.io/instance: shop } }
spec: { automountServiceAccountToken: false, containers: [{ name: shop, image: "registry.example.com/shop:1" }] }
"""

Objects = dict[tuple[str, str], Any]


def parent_chart(directory: Path, chart: Path = CHART, application: str = APPLICATION) -> Path:
    """Creates the chart of an application that has Kvorum's as a dependency."""
    parent = directory / "shop"
    shutil.copytree(chart, parent / "charts/kvorum")
    dependency = {"name": "kvorum", "version": "*", "condition": "kvorum.enabled"}
    (parent / "Chart.yaml").write_text(yaml.safe_dump({"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]}))
    (parent / "templates").mkdir()
    (parent / "templates/application.yaml").write_text(application)
    return parent


def render(chart: Path, *flags: object) -> Objects:
    items = [item for item in yaml.safe_load_all(run("helm", "template", "shop", chart, *flags)) if item]
    objects = {(item["kind"], item["metadata"]["name"]): item for item in items}
    assert len(objects) == len(items), "two objects have the same name"
    return objects


def check_references(objects: Objects, name: str) -> None:
    stateful_set = objects["StatefulSet", name]["spec"]
    pod = stateful_set["template"]
    selector = stateful_set["selector"]["matchLabels"]
    assert selector.items() <= pod["metadata"]["labels"].items()
    assert ("ServiceAccount", pod["spec"]["serviceAccountName"]) in objects
    assert objects["PodDisruptionBudget", name]["spec"]["selector"]["matchLabels"] == selector

    ports = {port["name"]: port["containerPort"] for port in pod["spec"]["containers"][0]["ports"]}
    for service in (name, stateful_set["serviceName"]):
        spec = objects["Service", service]["spec"]
        assert spec["selector"] == selector
        assert all(ports[port["targetPort"]] == port["port"] for port in spec["ports"])


def check_everything() -> None:
    objects = render(CHART, "--values", CHART / "ci/everything-values.yaml")
    check_references(objects, "shop")
    assert objects["StatefulSet", "shop"]["spec"]["selector"]["matchLabels"] == {"app.kubernetes.io/name": "shop"}, "a selector cannot change"

    pod = objects["StatefulSet", "shop"]["spec"]["template"]
    assert pod["metadata"]["labels"]["azure.workload.identity/use"] == "true"
    assert pod["spec"]["affinity"].keys() == {"nodeAffinity", "podAntiAffinity"}
    assert pod["spec"]["securityContext"]["runAsUser"] == 1000800000
    assert pod["spec"]["priorityClassName"] == "databases"
    assert "users" in [volume["name"] for volume in pod["spec"]["volumes"]]
    assert ("NetworkPolicy", "shop") in objects

    [group] = objects["PrometheusRule", "shop"]["spec"]["groups"]
    for rule in group["rules"]:
        selectors = re.findall(r"\b(?:kvorum_\w+|up)\b(\{[^}]*\})?", rule["expr"])
        assert selectors and all('job="default/shop"' in selector for selector in selectors), rule["expr"]


def check_dependency(parent: Path) -> None:
    objects = render(parent, "--set", "kvorum.enabled=true")
    check_references(objects, "shop-kvorum")
    selector = objects["Service", "shop-kvorum"]["spec"]["selector"]
    assert not selector.items() <= objects["Pod", "shop"]["metadata"]["labels"].items()
    assert selector["app.kubernetes.io/name"] != "kvorum", "the release `kvorum` would select these pods"
    assert render(parent, "--set", "kvorum.enabled=false").keys() == {("Service", "shop"), ("Pod", "shop")}


def check_founders() -> None:
    """Regression test: a minority of the pods founded a second cluster after losing their volumes."""
    for replicas, listed in [(1, 1), (2, 2), (3, 2), (5, 3)]:
        pod = render(CHART, "--set", f"founders=1,replicas={replicas}")["StatefulSet", "shop"]["spec"]["template"]
        [peers] = [variable["value"] for variable in pod["spec"]["containers"][0]["env"] if variable["name"] == "KVORUM_PEERS"]
        assert len(peers.split(",")) == listed, peers


def main() -> None:
    check_everything()
    check_founders()
    assert all(kind != "Secret" for kind, _ in render(CHART)), "each rendering would have another secret"
    check_references(render(CHART, "--set", "naming=standard"), "shop-kvorum")

    assigned = render(CHART, "--set", "fullnameOverride=store,userId=auto")
    check_references(assigned, "store")
    assert "runAsUser" not in assigned["StatefulSet", "store"]["spec"]["template"]["spec"]["securityContext"]

    with tempfile.TemporaryDirectory() as directory:
        check_dependency(parent_chart(Path(directory)))


if __name__ == "__main__":
    main()
