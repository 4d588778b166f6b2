"""Checks with other containers on the network of the Compose cluster."""

import contextlib
import subprocess

from . import manual
from .checks import PATIENCE, command, eventually, ok
from .compose import IMAGE, OUTSIDE, inspect, logs, neighbour, wait_health

NEW_NODE = """node.name = "node4"
[cluster]
name = "compose"
listen = "0.0.0.0:7371"
advertise = "node4:7371"
seeds = ["node1:7371"]
insecure = true
[[listen.component]]
port = 8888
password = "unused"
"""


def mounted(project, name, text):
    """The option that gives a container this file in /etc/switchyard."""
    file = project.root / name
    file.write_text(text)
    file.chmod(0o644)
    return f"--volume={file}:/etc/switchyard/{name}:ro"


def check_access(project):
    members = project.identities()
    with neighbour("--network-alias=node4", mounted(project, "switchyard.toml", NEW_NODE), IMAGE) as node:
        eventually("the refusal of node4", lambda: "[cluster.tls] is missing here" in logs(node))
    assert project.identities() == members
    ok("a container without a certificate cannot join through the peer port")

    command("docker", "cp", f"{project.container('node1')}:/usr/local/bin/switchyard", project.root)
    script = manual.changed(manual.sample("Use the API", "sh", manual.INSTALLATION), {":7381": f":{project.apis[0]}"})
    assert "node3" in project.follow(f"PATH=$PWD:$PATH\n{script}")
    ok("the host uses the API with the operator's certificate")

    ca = mounted(project, "ca.pem", (project.root / "ca.pem").read_text())
    drain = ("docker", "run", "--rm", f"--network={OUTSIDE}", ca, IMAGE, "cluster", "drain", "node2")
    for options, reason in ((["--api=node1"], "https://"),
                            (["--api=https://node1", "--cacert=/etc/switchyard/ca.pem"], "--cert")):
        done = subprocess.run([*drain, *options], capture_output=True, text=True, timeout=PATIENCE, check=False)
        assert done.returncode == 1 and reason in done.stderr, done
    command("docker", "exec", project.container("node2"), "switchyard", "health")
    assert "node2" in project.follow("docker-compose exec node1 switchyard cluster undrain node2")
    ok("a container without a certificate cannot drain a node, while commands in a node's container are the operator's")


def check_connector_health(project, declared_secret):
    """It needs the `ca.pem` that `check_access` has copied."""
    files = (mounted(project, "right", declared_secret), mounted(project, "wrong", "another secret"),
             mounted(project, "ca.pem", (project.root / "ca.pem").read_text()))
    with contextlib.ExitStack() as stack:
        def connector(secret, engine_options, options):
            return stack.enter_context(neighbour(
                *files, *engine_options, IMAGE, "connect", "--node=node1:8887", "--ca=/etc/switchyard/ca.pem",
                f"--password-file=/etc/switchyard/{secret}", *options))

        pairs = [(connector("right", *it), connector("wrong", *it))
                 for it in (([], []), (["--init"], ["--http", "0.0.0.0:9000"]))]
        for accepted, refused in pairs:
            wait_health(accepted, "healthy")
            eventually("a health check that names the secret", lambda container=refused: any(
                it["ExitCode"] == 1 and "--password-file" in it["Output"]
                for it in inspect(container)["State"]["Health"]["Log"] or ()))
    ok("with and without --http, the image's health check passes for a TLS connector only if a node accepts it")
