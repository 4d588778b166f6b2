"""Checks that the examples in deploy/kubernetes fit Kubernetes and the chart. gateway_pods.py runs them."""

import json
import tomllib

from .checks import ROOT, command, ok
from .mock_api import CONNECTED

CHART = ROOT / "deploy/helm/switchyard"


def check(python, to_json, version):
    for name, component in (("sidecar.yaml", "bot"), ("gateway.yaml", "irc")):
        file = ROOT / "deploy/kubernetes" / name
        command("kubernetes-validate", "--strict", "--kubernetes-version", version, file)
        declared = json.dumps([{"domain": f"{component}.chat.example", "existingSecret": component}])
        rendered = command("helm", "template", "switchyard", CHART, *CONNECTED,
                           f"--set-json=components.declared={declared}")
        example, *chart = json.loads(command(python, "-c", to_json, input=f"{file.read_text()}\n{rendered}"))
        pod = example["spec"]["template"]["spec"]
        if name == "sidecar.yaml":
            [connector] = pod["initContainers"]
            assert connector["restartPolicy"] == "Always", "the connector is not a sidecar"
        else:
            [connector] = pod["containers"]
        check_connector(connector, pod, {(each["kind"], each["metadata"]["name"]): each.get("spec") or each["data"]
                                         for each in chart})
        ok(f"{name} fits the schemas, probes its connector, and names the chart's Service, TLS port and secret")


def check_connector(connector, pod, chart):
    options = dict(it.split("=") for it in connector.get("command", connector["args"]) if "=" in it)
    for probe in ("livenessProbe", "readinessProbe"):
        assert options["--http"] == f"0.0.0.0:{connector[probe]['httpGet']['port']}", probe

    service, port = options["--node"].split(":")
    assert chart["Service", service]["clusterIP"] == "None", f"{service} is not headless"
    node = chart["StatefulSet", "switchyard"]["template"]["spec"]
    config = tomllib.loads(chart["ConfigMap", "switchyard"]["switchyard.toml"])
    [listener] = (it for it in config["listen"]["component"] if it["port"] == int(port))
    assert "tls" in listener and service in config["cluster"]["certificate_names"], listener
    [volume] = (it for it in pod["volumes"] if it.get("configMap") == {"name": "switchyard-ca"})
    [mount] = (it for it in connector["volumeMounts"] if it["name"] == volume["name"])
    assert options["--ca"] == f"{mount['mountPath']}/ca.pem", mount

    [volume] = (it for it in pod["volumes"] if "secret" in it)
    [mount] = (it for it in connector["volumeMounts"] if it["name"] == volume["name"])
    secrets = {it["secret"]["name"]: it["secret"] for it in node["volumes"][0]["projected"]["sources"][1:]}
    [item] = secrets[volume["secret"]["secretName"]]["items"]
    assert options["--password-file"] == f"{mount['mountPath']}/{item['key']}", item
