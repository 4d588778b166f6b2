"""Checks that the sidecar example fits Kubernetes and the chart. tests/interop/replicas runs its command line."""

import json

from .checks import ROOT, command, ok

EXAMPLE = ROOT / "deploy/kubernetes/sidecar.yaml"
CHART = ROOT / "deploy/helm/switchyard"


def check(python, to_json, version):
    command("kubernetes-validate", "--strict", "--kubernetes-version", version, EXAMPLE)
    rendered = command("helm", "template", "switchyard", CHART)
    example, *chart = json.loads(command(python, "-c", to_json, input=f"{EXAMPLE.read_text()}\n{rendered}"))
    objects = {(each["kind"], each["metadata"]["name"]): each for each in chart}
    pod = example["spec"]["template"]["spec"]
    [connector], [volume] = pod["initContainers"], pod["volumes"]
    assert connector["restartPolicy"] == "Always", "the connector is not a sidecar"
    options = dict(argument.split("=") for argument in connector["args"][1:])

    service, port = options["--node"].split(":")
    assert objects["Service", service]["spec"]["clusterIP"] == "None", f"{service} is not headless"
    [node] = objects["StatefulSet", "switchyard"]["spec"]["template"]["spec"]["containers"]
    assert {"name": "components", "containerPort": int(port)} in node["ports"], port
    [mount] = connector["volumeMounts"]
    files = [f"{mount['mountPath']}/{key}" for key in objects["Secret", volume["secret"]["secretName"]]["data"]]
    assert options["--password-file"] in files, files
    ok("the sidecar example fits the schemas and names the chart's headless Service, port and secret")
