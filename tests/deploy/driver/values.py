"""Checks what the chart renders for each group of values. `objects_of` renders it with Helm's options."""

import base64
import json
import subprocess
import tomllib
from collections.abc import Callable

from .checks import ROOT, ok
from .mock_api import CONNECTED

CHART = ROOT / "deploy/helm/switchyard"
EVERY_VALUE = f"--values={ROOT / 'tests/deploy/every-value.yaml'}"
NAME = "chat-switchyard"
SELECTOR = {"app.kubernetes.io/name": "switchyard", "app.kubernetes.io/instance": "chat"}
MIB = 1 << 20
# Kubernetes refuses to change these fields of a StatefulSet. Every release has these values.
IMMUTABLE = {
    "serviceName": f"{NAME}-peers",
    "podManagementPolicy": "Parallel",
    "selector": {"matchLabels": SELECTOR},
    "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}],
}


def config(objects):
    return tomllib.loads(objects["configmap", NAME]["data"]["switchyard.toml"])


def pod(objects):
    return objects["statefulset", NAME]["spec"]["template"]


def image(objects):
    return pod(objects)["spec"]["containers"][0]["image"]


def mounted_secrets(objects):
    sources = pod(objects)["spec"]["volumes"][0]["projected"]["sources"]
    return [source["secret"]["name"].removeprefix(NAME) for source in sources if "secret" in source]


def created_secrets(objects):
    return sorted(name.removeprefix(NAME) for kind, name in objects if kind == "secret")


def options(values):
    return [f"--set-json={key}={json.dumps(value)}" for key, value in values.items()]


def refused(values, reason, way=CONNECTED):
    render = ["helm", "template", CHART, *way, *options(values)]
    done = subprocess.run(render, capture_output=True, text=True, check=False)
    assert done.returncode != 0 and reason in done.stderr, (values, done.stderr)


def check_budgets(objects_of):
    for values, outbox, waiting in (
        ({}, 32, 64),
        ({"resources.requests.memory": "0.5Gi"}, 64, 128),
        ({"resources.limits.memory": 1 << 30}, 128, 256),
        ({"resources.limits.memory": "16G"}, 256, 256),
        ({"resources.requests.memory": "16Mi"}, 4, 4),
        ({"resources": None}, None, None),
        ({"node.maxOutboxBytes": 8 * MIB, "waiting.maxBytes": "1Gi"}, 8, 1024),
        ({"node.extraConfig": f"max_outbox_bytes={8 * MIB}", "extraConfig": f"[waiting]\n max_bytes = {MIB}"}, 8, 1),
        ({"extraConfig": f"[ waiting ] # mine\n#max_bytes = 1\nmax_bytes_per_sender = {MIB}\n[registry]"}, 32, 64),
    ):
        found = config(objects_of(*options(values)))
        budgets = found["node"].get("max_outbox_bytes"), found.get("waiting", {}).get("max_bytes")
        assert budgets == (outbox and outbox * MIB, waiting and waiting * MIB), (values, budgets)
    refused({"waiting.maxBytes": "64MB"}, "not an amount of memory")
    refused({"waiting.maxBytes": -1}, "not an amount of memory")
    refused({"node.maxOutboxBytes": 32}, "at least 4194304")
    refused({"waiting.maxBytes": "8Mi", "extraConfig": "[waiting]\nmax_bytes = 1048576"}, "set twice")
    ok("the queue budgets follow the pod's memory, unless a value or extraConfig sets them")


def check_credentials(objects_of):
    for values, created, mounted in (
        ({}, ["-cluster", "-components"], ["-cluster"]),
        ({"cluster.existingSecret": "mine-peers"}, ["-components"], ["mine-peers"]),
        ({"cluster.auth": "certificates"}, ["-authority", "-components", "-peers"], ["-peers"]),
        ({"cluster.auth": "both"}, ["-authority", "-cluster", "-components", "-peers"], ["-peers", "-cluster"]),
        ({"cluster.auth": "secret"}, ["-cluster", "-components"], ["-cluster"]),
        ({"cluster.auth": "secret", "cluster.secretNames": ["new", "old"]}, ["-components"], ["new", "old"]),
        ({"cluster.auth": "secret", "cluster.secretNames": [f"{NAME}-cluster"]}, ["-components"], ["-cluster"]),
    ):
        objects = objects_of(*options(values))
        assert (created_secrets(objects), mounted_secrets(objects)) == (created, [*mounted, "-components"]), values
        cluster = config(objects)["cluster"]
        certificates = [it for it in mounted if it.endswith("-peers")]
        assert ("tls" in cluster) == bool(certificates), cluster
        assert len(cluster.get("secret_file", [])) == len(mounted) - len(certificates), cluster
        if "-cluster" in created:
            assert len(base64.b64decode(objects["secret", f"{NAME}-cluster"]["data"]["secret"])) >= 32
    refused({"cluster.auth": "certificates", "cluster.secretNames": ["mine"]}, "needs cluster.auth")
    refused({"cluster.auth": "secret", "cluster.existingSecret": "mine"}, "cluster.secretNames")
    ok("with a cluster secret, no pod mounts a certificate or key")


def check_components(objects_of: Callable[..., dict]) -> None:
    objects = objects_of(EVERY_VALUE)
    assert config(objects)["component"] == [
        {"domain": "irc.example.org", "password_file": ["component-irc.secret", "component-irc-old.secret"],
         "server": "prosody:5347", "balance": "sender", "hold": 0, "ping_timeout": 20000, "rejoin": False,
         "access": "all", "copies": 2, "conflict_behaviour": "share", "hidden_components": True,
         "max_stanza_size": 2000000},
        {"domain": "sms.example.org", "password_file": ["component-irc.secret"]}], config(objects)
    assert mounted_secrets(objects)[-4:] == ["components", "irc", "irc-old", "public"], mounted_secrets(objects)
    irc = {"domain": "irc.example.org", "existingSecret": "irc"}
    objects = objects_of(*options({"components.declared": [irc], "cluster.auth": "certificates"}))
    assert config(objects)["listen"]["component"] == [{"port": 8888}]
    assert (created_secrets(objects), mounted_secrets(objects)) == (["-authority", "-peers"], ["-peers", "irc"])
    refused({"components.declared": [{"domain": "irc.example.org"}]}, "existingSecret")
    refused({"components.declared": [irc | {"password": "secret"}]}, "password")
    refused({"components.declared": [irc, irc]}, "twice")
    refused({"components.sharedSecret": False, "components.existingSecret": "mine"}, "clear it")
    ok("declared components get their own tables and Secrets, with or without the shared secret")


def check_pod(objects):
    template = pod(objects)
    assert template["metadata"]["labels"] == SELECTOR | {"team": "chat", "tier": "1"}
    assert objects["statefulset", NAME]["spec"]["selector"] == IMMUTABLE["selector"]
    assert template["spec"]["priorityClassName"] == "high"
    spread = [each["labelSelector"]["matchLabels"] for each in template["spec"]["topologySpreadConstraints"]]
    assert spread == [SELECTOR, {"team": "chat"}], spread
    assert image(objects) == f"registry.example/switchyard@sha256:{'0123456789abcdef' * 4}"
    refused({"podLabels": {"app.kubernetes.io/name": "other"}}, "selects the pods")
    refused({"image.digest": "0.2.0"}, "digest")
    ok("labels, priority, spread and digest reach the pods")


def check_monitor_and_policy(objects):
    monitor = objects["servicemonitor", NAME]
    assert monitor["metadata"]["labels"]["release"] == "prometheus"
    wanted = monitor["spec"]["selector"]["matchLabels"].items()
    [service] = [each for (kind, _), each in objects.items()
                 if kind == "service" and wanted <= each["metadata"]["labels"].items()]
    [endpoint] = monitor["spec"]["endpoints"]
    assert endpoint == {"port": "http", "path": "/metrics", "interval": "15s"}
    assert {"name": "http", "port": 7391, "targetPort": "http"} in service["spec"]["ports"]

    policy = objects["networkpolicy", NAME]["spec"]
    assert (policy["podSelector"], policy["policyTypes"]) == ({"matchLabels": SELECTOR}, ["Ingress"])
    sources = {port["port"]: rule.get("from") for rule in policy["ingress"] for port in rule["ports"]}
    gateways = [{"podSelector": {"matchLabels": {"app": "gateway"}}}]
    assert sources == {
        7371: [{"podSelector": {"matchLabels": SELECTOR}}], 8887: gateways, 8888: gateways, 8889: gateways,
        5270: None, 7381: None,
        7391: [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}]}, sources
    ok("the ServiceMonitor scrapes each pod once, and the NetworkPolicy opens each port to its own clients")


def check(objects_of):
    check_budgets(objects_of)
    check_credentials(objects_of)
    check_components(objects_of)
    every_value = objects_of(EVERY_VALUE)
    check_pod(every_value)
    check_monitor_and_policy(every_value)
