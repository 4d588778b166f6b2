"""Follows the Kubernetes part of docs/guides/containers.md, in the cluster of tests/deploy/kubernetes."""

import json
import os
import pathlib
import shutil
import subprocess
import urllib.request

from . import chat, manual
from .checks import ROOT, command, eventually, ok, succeeds
from .component import Component, is_refused

CHART = ROOT / "deploy/helm/switchyard"
TIMEOUT = "--timeout=10m"
VALUES = pathlib.Path("switchyard.yaml")


def pods(name):
    found = command("kubectl", "get", "pods", "-A", f"--selector=app.kubernetes.io/name={name}", "--output=json")
    return json.loads(found)["items"]


def active_pod():
    """Waits for two ready pods, of which exactly one must run biboumi."""
    def is_running(pod):
        with urllib.request.urlopen(f"http://{pod['status']['podIP']}:7392/metrics", timeout=30) as response:
            return b"\nswitchyard_connector_command_running 1" in response.read()

    command("kubectl", "rollout", "status", "deployment/irc", TIMEOUT)
    eventually("two pods", lambda: len(pods("irc")) == 2)
    [active] = filter(is_running, pods("irc"))
    return active


def start_servers(secret):
    as_root = json.dumps({"spec": {"securityContext": {"runAsUser": 0}}})
    kubectl = ("kubectl", "--namespace=kube-public")
    eventually("the service account", lambda: command(*kubectl, "get", "serviceaccounts", "--output=name"))
    command(*kubectl, "run", "servers", f"--image={chat.IMAGE}", f"--overrides={as_root}",
            "--labels=app.kubernetes.io/name=servers", "--command", "--", *chat.servers(secret, chat.POSTGRES))
    command(*kubectl, "wait", "--for=condition=Ready", "pod/servers", TIMEOUT)
    address = pods("servers")[0]["status"]["podIP"]
    eventually("the servers", lambda: succeeds("bash", "-c", f": </dev/tcp/{address}/5222"))
    return address


def follow(script):
    environment = os.environ | {"PGPASSWORD": chat.POSTGRES_PASSWORD}
    return command("timeout", "20m", "bash", "-ec", script, umask=0o022, env=environment)


def install():
    """By the installation page, without its first two lines, which push the image."""
    values = manual.sample("Kubernetes", "yaml", manual.INSTALLATION)
    VALUES.write_text(manual.changed(values, {"registry.example/switchyard": "switchyard-test"}))
    *_, create, release, status = manual.sample("Kubernetes", "sh", manual.INSTALLATION).splitlines()
    follow(f"{create}\n{release}")
    eventually("the cluster", lambda: succeeds(*status.split()))
    ok("the installation page forms a cluster")


def check_admission():
    service = command("kubectl", "get", "service/switchyard", "--output=jsonpath={.spec.clusterIP}")
    secret = follow("kubectl get secret bot --output=jsonpath={.data.password} | base64 -d")
    Component(8888, "bot.chat.example", secret, service).send("</stream:stream>")
    assert is_refused(8888, "remote.example", secret, service)
    assert "switchyard-components" not in command("kubectl", "get", "secrets", "--output=name")
    ok("the component that was declared first still logs in, and there is no secret for undeclared ones")


def with_images(name, image):
    text = (ROOT / "deploy/kubernetes" / name).read_text()
    return manual.changed(
        text, {"registry.example/switchyard": "switchyard-test", f"registry.example/{image}": chat.IMAGE})


def check_missing_secret():
    def upgrade():
        line = manual.line("helm upgrade", manual.CONTAINERS)
        return subprocess.run(line.split(), text=True, capture_output=True, check=False).stderr

    assert "missing Secrets: irc." in upgrade()
    notes = command("helm", "install", "other", CHART, f"--values={VALUES}", "--dry-run=server")
    assert "until these Secrets exist: irc." in notes, notes
    command("kubectl", "create", "secret", "generic", "irc", "--from-file=irc.secret")
    assert "irc (key password)" in upgrade()
    command("kubectl", "delete", "secret", "irc")
    ok("without the Secret or its key, an upgrade is refused, and an installation warns")


def check_gateway(server):
    follow(manual.changed(manual.sample("Create the database", "sh", manual.CONTAINERS), {"db.internal": server}))
    for heading in ("Declare the gateway", "Publish the CA", "Run the gateway"):
        follow(manual.sample(heading, "sh", manual.CONTAINERS))
    first, users = active_pod(), chat.Chat(server)
    users.talk()
    ok("two restricted pods are ready, one runs biboumi, and the users chat")

    container = first["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
    command("ctr", "--namespace=k8s.io", "tasks", "kill", "--signal=SIGKILL", container)
    outcome = users.talk()
    assert active_pod()["metadata"]["name"] != first["metadata"]["name"]
    users.check_archive()
    ok(f"the active container is killed, the archive is complete, and the chat continues {outcome}")

    command("kubectl", "rollout", "restart", "deployment/irc")
    assert active_pod()["metadata"]["labels"] != first["metadata"]["labels"]
    users.talk()
    users.check_archive()
    ok("a rollout replaces both pods, the archive is complete, and the user stays in the channel")


def check_sidecar():
    """biboumi stands in for the bot."""
    command("kubectl", "delete", "deployment/irc", "--cascade=foreground")
    command("kubectl", "label", "namespace/default", "pod-security.kubernetes.io/enforce-")
    script = "printf 'db_name=/tmp/db\\nidentd_port=0\\n' >/tmp/cfg; exec biboumi /tmp/cfg"
    command("kubectl", "apply", "--filename=-", input=manual.changed(with_images("sidecar.yaml", "bot:1.0"), {
        "XMPP_DOMAIN": "BIBOUMI_HOSTNAME", "XMPP_SECRET": "BIBOUMI_PASSWORD",
        "env:": f"command: {json.dumps(['sh', '-c', script])}\n          env:"}))
    command("kubectl", "rollout", "status", "deployment/bot", TIMEOUT)
    first, second = (pod["status"]["podIP"] for pod in pods("bot"))
    status = ("kubectl", "exec", "switchyard-0", "--", "switchyard", "status")
    eventually("both copies", lambda: {first, second} <= set(
        subprocess.run(status, text=True, capture_output=True, check=False).stdout.split()))
    ok("both pods of the sidecar example pass their probes and register")


def check():
    here = pathlib.Path()
    server = start_servers(chat.prepare_gateway(here))
    command("kubectl", "label", "namespace/default", "pod-security.kubernetes.io/enforce=restricted")
    shutil.copytree(ROOT / "deploy", "deploy")
    install()
    entry = manual.changed(manual.sample("Kubernetes", "yaml", manual.CONTAINERS), {"10.0.0.21": server})
    VALUES.write_text(VALUES.read_text() + entry)
    (here / "deploy/kubernetes/gateway.yaml").write_text(with_images("gateway.yaml", "biboumi:9.0"))
    check_missing_secret()
    check_gateway(server)
    check_admission()
    check_sidecar()
