"""The command lines of `switchyard connect` in the guides and in deploy/, with only addresses and paths mapped."""

import re
import shlex

import yaml
from driver import page, servers
from driver.report import expect
from driver.units import Unit

from .deployment import CONNECT, GUIDE, NODES, SCALE, TLS_PORT

DEPLOY = page.DOCS.parent / "deploy"
ENVIRONMENT_FILE = page.inline("/etc/switchyard/gateways/", page.GATEWAY)


def encrypted(line, ca="ca.pem"):
    return page.changed(line, {":8888": f":{TLS_PORT}", f"--ca {ca}": "--ca cluster-ca.pem"})


def gateway():
    files = {ENVIRONMENT_FILE: page.sample("Run the gateway", "ini", page.GATEWAY)}
    [line] = Unit(DEPLOY / "switchyard-gateway@.service", "_biboumi", "gateway", files).lines("ExecStart")
    return page.changed(encrypted(shlex.join(line), "/etc/biboumi/ca.pem"), {"/etc/biboumi/irc.secret": "irc.secret"})


def rooms(first_node):
    """Prefers `first_node`, so that the copies start on different nodes."""
    nodes = ",".join(f"{name}.internal:8888" for name in sorted(NODES, key=lambda name: name != first_node))
    return encrypted(page.changed(page.sample(SCALE, "sh", GUIDE), {"cluster.internal:8888": nodes}))


def first_sample():
    return CONNECT.read_text().partition("```sh\n")[2].partition("```")[0]


def introduction():
    """Without `--ca`, as the guide says for a listener without TLS."""
    return page.changed(first_sample(), {" --ca ca.pem": ""})


def command():
    return encrypted(page.sample("Run the component", "sh", CONNECT))


def tls():
    return encrypted(first_sample())


def systemd():
    [command] = re.findall("(?m)^ExecStart=(.*)", (DEPLOY / "switchyard-connect.service").read_text())
    [assignment] = shlex.split(page.sample("systemd", "ini", CONNECT))
    name, _, value = assignment.partition("=")
    return encrypted(page.changed(command, {f"${name}": value, "/etc/switchyard/": ""}))


def sidecar():
    manifest = yaml.safe_load((DEPLOY / "kubernetes/sidecar.yaml").read_text())
    [container] = manifest["spec"]["template"]["spec"]["initContainers"]
    line = shlex.join(["switchyard", *container["args"]])
    return page.changed(line, {
        "/etc/switchyard/password": "components.secret", "/etc/switchyard-ca/ca.pem": "cluster-ca.pem",
        "0.0.0.0": "127.0.0.1", ":8887": f":{TLS_PORT}"})


def address(deployment, line):
    """The address and port for components of the next connector. Each has a loopback address of its own."""
    high, low = divmod(len(deployment.programs), 250)
    return f"127.0.{1 + high}.{1 + low}", int(re.search(r"127\.0\.0\.1:(\d+)", line)[1])


def spawn(deployment, name, line, *wrapper):
    """The connector runs on the machine of its name, if there is one."""
    name = f"{name}-connector"
    # The checks expect connectors to prefer node1, and a name's addresses have no order.
    line = re.sub(r"cluster\.internal(:\d+)", lambda it: ",".join(f"{node}.internal{it[1]}" for node in NODES), line)
    _, subcommand, *arguments = deployment.command(line.replace("127.0.0.1", address(deployment, line)[0]))
    expect(subcommand, "connect")
    if machine := deployment.machines.get(name):
        wrapper = machine.command("env", f"--chdir={deployment.directory}", *wrapper)
    return deployment.start_connector(name, *arguments, wrapper=wrapper)


def start(deployment, name, line):
    """Runs a command line until it listens. Returns its `address`."""
    found = address(deployment, line)
    servers.wait_for_port(*found, spawn(deployment, name, line))
    return found
