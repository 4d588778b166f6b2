"""A cluster of three nodes from deploy/sample/, with only the data directories changed, and the
ports where the samples' own are taken."""

import contextlib
import json
import os
import pathlib
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request

from .launcher import Launcher

ROOT = pathlib.Path(__file__).resolve().parents[3]
NODES = (1, 2, 3)
READY_SECONDS = 60
STOP_SECONDS = 30
STRICT_ADDRESS = "127.0.0.2"


class Node:
    """One process, started from a sample configuration."""

    def __init__(self, number, directory, renumber, binary):
        sample = (ROOT / f"deploy/sample/node{number}.toml").read_text()
        data = directory / f"node{number}"
        text = re.sub(r'(?m)^data_dir = ".*?".*$', f'data_dir = "{data}"', renumber(sample))
        self.binary = binary
        self.config = directory / f"node{number}.toml"
        self.config.write_text(text)
        for name, secret in {"components": "secret", "cluster": "the secret of this test cluster, on loopback"}.items():
            # Another node may be reading it.
            if not (file := directory / f"{name}.secret").exists():
                file.touch(0o600)
                file.write_text(secret)
        self.log = directory / f"node{number}.log"
        self.component = ("127.0.0.1", int(re.search(r"(?m)^port = (\d+)$", text)[1]))
        self.strict = (STRICT_ADDRESS, self.component[1])
        self.http = re.search(r'(?ms)^\[http\].*?^listen = "(.*?)"$', text)[1]
        self.api = re.search(r'(?ms)^\[api\].*?^listen = "(.*?)"$', text)[1]
        self.process = None

    def add_strict_listener(self):
        address, port = self.strict
        listener = f'[[listen.component]]\nport = {port}\nip_address = "{address}"\npassword = "secret"\nstrict = true'
        self.config.write_text(f"{self.config.read_text()}\n{listener}\n")

    def address_for(self, client):
        return self.strict if client.strict else self.component

    def start(self):
        launcher = Launcher(self.log.parent, self.binary)
        self.process = launcher.start_node(self.log.stem, self.config, cwd=None, start_new_session=False).process

    def wait_ready(self):
        deadline = time.monotonic() + READY_SECONDS
        while True:
            if self.process.poll() is not None:
                raise SystemExit(f"{self.config} ended: {self.process.returncode}\n{self.tail()}")
            try:
                with urllib.request.urlopen(f"http://{self.http}/readyz", timeout=2):
                    return
            except (urllib.error.URLError, OSError) as error:
                if time.monotonic() > deadline:
                    raise SystemExit(f"{self.config} is not ready: {error}\n{self.tail()}")
                time.sleep(0.05)

    def stop(self, with_signal=signal.SIGTERM):
        """How it ended: its exit status, or the negative number of the signal."""
        if self.process is None:
            return None
        self.process.send_signal(with_signal)
        try:
            return self.process.wait(timeout=STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self.process.kill()
            return self.process.wait()

    def tail(self):
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-30:])


def free(port):
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        return probe.connect_ex(("127.0.0.1", port)) != 0 and bindable(port)


def bindable(port, address="127.0.0.1"):
    try:
        with socket.socket() as fresh:
            fresh.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            fresh.bind((address, port))
        return True
    except OSError:
        return False


def choose_ports():
    """The samples' own ports, or the same moved up by thousands until all of them are free."""
    for offset in range(0, 24000, 1000):
        ports = [base + number + offset for base in (7370, 7380, 7390, 8880) for number in NODES]
        if all(map(free, ports)):
            return lambda text: re.sub(
                r"\b(7[3][789][123]|888[123])\b", lambda port: str(int(port[1]) + offset), text)
    raise SystemExit("no ports are free for three nodes")


@contextlib.contextmanager
def cluster(binary, strict=False):
    """With `strict`, each node has a second component listener with `strict = true`."""
    with tempfile.TemporaryDirectory(prefix="switchyard-interop-") as directory:
        renumber = choose_ports()
        nodes = [Node(number, pathlib.Path(directory), renumber, binary) for number in NODES]
        try:
            for node in nodes:
                if strict:
                    node.add_strict_listener()
                node.start()
            for node in nodes:
                node.wait_ready()
            yield nodes
        except BaseException:
            show_logs(nodes)
            raise
        finally:
            for node in nodes:
                node.stop()


def show_logs(nodes):
    for node in nodes:
        print(f"--- the end of {node.log.name}\n{node.tail()}", file=sys.stderr)


def built_binary():
    """SWITCHYARD_BIN, or else the one that cargo makes."""
    given = os.environ.get("SWITCHYARD_BIN")
    if given:
        return pathlib.Path(given).resolve()
    command = ["cargo", "build", "--quiet", "--locked", "--profile=test", "--package=switchyard", "--message-format=json"]
    output = subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout
    built = (json.loads(line).get("executable") for line in output.splitlines())
    return next(path for path in built if path and path.endswith("/switchyard"))
