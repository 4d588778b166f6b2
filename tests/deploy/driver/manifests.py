"""Checks that the examples in deploy/kubernetes fit Kubernetes and the chart. gateway_pods.py runs them."""

import json

from .checks import ROOT, command, ok

CHART = ROOT / "deploy/helm/switchyard"


def check(python, to_json, version):
    for name, component in (("sidecar.yaml", "bot"), ("gateway.yaml", "irc")):
        file = ROOT / "deploy/kubernetes" / name
        command("kubernetes-validate", "--strict", "--kubernetes-version", version, file)
        declared = json.dumps([{"domain": f"{component}.chat.example", "existingSecret": component}])
        rendered = command("helm", "template", "switchyard", CHART, "--set=components.sharedSecret=false",
                           f"--set-json=components.declared={declared}")
        example, *chart = json.loads(command(python, "-c", to_json, input=f"{file.read_text()}\n{rendered}"))
        pod = example["spec"]["template"]["spec"]
        if name == "sidecar.yaml":
            [connector] = pod["initContainers"]
            assert connector["restartPolicy"] == "Always", "the connector is not a sidecar"
        else:
            [connector] = pod["containers"]
        check_connector(connector, pod, {(each["kind"], each["metadata"]["name"]): each["spec"]
                                         for each in chart if "spec" in each})
        ok(f"{name} fits the schemas, probes its connector, and names the chart's headless Service, port and secret")


def check_connector(connector, pod, chart):
    options = dict(it.split("=") for it in connector.get("command", connector["args"]) if "=" in it)
    for probe in ("livenessProbe", "readinessProbe"):
        assert options["--http"] == f"0.0.0.0:{connector[probe]['httpGet']['port']}", probe

    service, port = options["--node"].split(":")
    assert chart["Service", service]["clusterIP"] == "None", f"{service} is not headless"
    node = chart["StatefulSet", "switchyard"]["template"]["spec"]
    assert {"name": "components", "containerPort": int(port)} in node["containers"][0]["ports"], port

    [volume] = (it for it in pod["volumes"] if "secret" in it)
    [mount] = (it for it in connector["volumeMounts"] if it["name"] == volume["name"])
    secrets = {it["secret"]["name"]: it["secret"] for it in node["volumes"][0]["projected"]["sources"][1:]}
    [item] = secrets[volume["secret"]["secretName"]]["items"]
    assert options["--password-file"] == f"{mount['mountPath']}/{item['key']}", item
