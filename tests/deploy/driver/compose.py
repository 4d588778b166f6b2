"""Runs a copy of the Compose files, with its own project name, image and ports."""

import contextlib
import json
import os
import pathlib
import shutil
import signal
import socket
import subprocess
import sys
import tempfile

from . import manual
from .checks import ROOT, Skip, command, eventually, succeeds

NODES = ("node1", "node2", "node3")
PROJECT = f"switchyard-test-{os.getpid()}"
IMAGE = f"{PROJECT}:latest"
OUTSIDE = f"{PROJECT}_outside"


def engine():
    """The command of the compose tool. Raises Skip when containers cannot be run here."""
    if shutil.which("docker") is None:
        raise Skip("no container engine")
    if not succeeds("docker", "info"):
        raise Skip("no container engine: docker is installed and its daemon does not respond")
    for compose in (["docker", "compose"], ["docker-compose"]):
        if succeeds(*compose, "version"):
            return compose
    raise Skip("no container engine: docker runs, and no compose tool is installed")


def free_ports(count):
    sockets = [socket.socket() for _ in range(count)]
    for each in sockets:
        each.bind(("127.0.0.1", 0))
    ports = [each.getsockname()[1] for each in sockets]
    for each in sockets:
        each.close()
    return ports


def inspect(container):
    return json.loads(command("docker", "inspect", container))[0]


def wait_health(container, status):
    name = inspect(container)["Name"]
    eventually(f"{name} to be {status}", lambda: inspect(container)["State"]["Health"]["Status"] == status)


def crash(container):
    """Kills its first process, and waits until Docker restarts it. `docker kill` would count as a manual stop."""
    before = inspect(container)
    pid = before["State"]["Pid"]
    groups = pathlib.Path(f"/proc/{pid}/cgroup")
    if os.geteuid() != 0 or not groups.exists() or before["Id"] not in groups.read_text():
        raise Skip("killing a container's process needs root on the machine of the engine")
    os.kill(pid, signal.SIGKILL)
    eventually(f"a restart of {before['Name']}", lambda: inspect(container)["State"]["Pid"] not in (0, pid))


@contextlib.contextmanager
def neighbour(*arguments):
    """Runs a container on the network `outside`."""
    container = command("docker", "run", "--detach", f"--network={OUTSIDE}", *arguments).strip()
    try:
        yield container
    except AssertionError:
        print(inspect(container)["State"], logs(container)[-3000:], file=sys.stderr)
        raise
    finally:
        succeeds("docker", "rm", "--force", "--volumes", container)


def logs(container):
    return command("docker", "logs", container, stderr=subprocess.STDOUT)


class Project:
    def __init__(self, compose):
        self.compose, self.root = compose, pathlib.Path(tempfile.mkdtemp())
        self.directory = self.root / "deploy"
        ports = free_ports(9)
        self.components, self.apis, https = ports[:3], ports[3:6], ports[6:]
        self.environment = dict(os.environ, SWITCHYARD_IMAGE=IMAGE, COMPOSE_PROJECT_NAME=PROJECT,
                                COMPOSE_FILE="deploy/compose.yaml")
        self.environment.pop("COMPONENT_PASSWORD", None)
        self.config = self.directory / "compose/switchyard.toml"
        for name, values in (("COMPONENT", self.components), ("API", self.apis), ("HTTP", https)):
            for number, port in enumerate(values, 1):
                self.environment[f"{name}_PORT_{number}"] = str(port)

    def __enter__(self):
        self.copy_files()
        return self

    def __exit__(self, failure, *_):
        try:
            if failure:
                print(self.do("logs", "--no-color", "--tail", "40"), file=sys.stderr)
        finally:
            self.do("down", "--volumes", "--remove-orphans", "--timeout", "10")
            succeeds("docker", "image", "rm", "--force", IMAGE)
            shutil.rmtree(self.root)

    def copy_files(self):
        shutil.copytree(ROOT / "deploy", self.directory, dirs_exist_ok=True)

    def command(self, *arguments):
        return command(*arguments, cwd=self.root, env=self.environment, stderr=subprocess.STDOUT)

    def do(self, *arguments):
        return self.command(*self.compose, *arguments)

    def follow(self, script):
        """Runs commands from the manual, without a terminal."""
        script = script.replace("docker-compose", " ".join(self.compose)).replace(" exec ", " exec -T ")
        return self.command("bash", "-ec", script)

    def append(self, text):
        self.config.write_text(self.config.read_text() + text)

    def add_shared_secret(self, value):
        self.command("sed", "-i", f"/^port = 8888/a password = {value}", self.config)

    def reload(self, script=None):
        """Follows a script that reloads the nodes, and waits until they have."""
        def reloads():
            return self.do("logs").count("Configuration reloaded")
        before = reloads()
        self.follow(script or manual.line("kill -s HUP", manual.INSTALLATION))
        eventually("the reload of each node", lambda: reloads() == before + len(NODES))

    def container(self, service):
        labels = (f"--filter=label=com.docker.compose.{it}" for it in (f"project={PROJECT}", f"service={service}"))
        return command("docker", "ps", "--all", "--quiet", *labels).strip()

    def wait_healthy(self, *services):
        for service in services:
            wait_health(self.container(service), "healthy")

    def identities(self):
        """Waits until the cluster has no problem."""
        status = ("docker", "exec", self.container("node1"), "switchyard", "cluster", "status", "--json")

        def report():
            done = subprocess.run(status, capture_output=True, check=False)
            return done.returncode == 0 and json.loads(done.stdout)
        return {node["node"]: node["id"] for node in eventually("a cluster without problems", report)["nodes"]}
