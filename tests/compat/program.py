"""Lists the flags, configuration keys, exit codes, JSON fields, HTTP routes and metrics of a binary by running it."""

import contextlib
import json
import os
import re
import socket
import subprocess
import sys
import time
from http.client import HTTPConnection
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "interop"))
from driver.component import authenticate, read_until

CONFIG = Path(__file__).resolve().parent / "config"
TIMEOUT = 60
CLUSTER_SECRET = "5b1e0c7d92a84f36b7c1d0e9f8a23546"
PORTS = ("PEERS", "API", "HTTP", "COMPONENT", "S2S", "CLOSED")
ROUTES = ("/", "/page.json", "/healthz", "/readyz", "/readyz/a.test", "/readyz/uplink.test", "/metrics", "/unknown")
# The keys of these JSON objects are data, not field names.
MAPS = ("bounced", "refused", "waiting_from")
# These run in this order against a node with the components a.test and b.test.
COMMANDS = (
    "health --config node.toml",
    "health --config node.toml --domain a.test",
    "health --config node.toml --domain unknown.test",
    "cluster status --json",
    "status --json",
    "events --json",
    "events --domain a.test --json",
    "components --json",
    "components --domain a.test --json",
    "components --domain unknown.test",
    "top --json",
    "top --once --search a",
    "s2s status --json",
    "s2s test remote.test --from a.test --json",
    "cluster promote n1 --json",
    "cluster remove unknown",
    "cluster remove n1",
    "cluster recover --config node.toml --yes",
    "components disconnect b.test --json",
    "components disconnect unknown.test",
    "components release a.test",
    "components release away.test --json",
    "components drain unknown.test --instance n1/1",
    "components drain a.test --instance INSTANCE --seconds 1 --json",
    "cluster drain n1 --json",
    "cluster undrain n1 --json",
)
COMMANDS_WITHOUT_NODE = (
    "--version",
    "--unknown-flag",
    "check-config",
    "check-config --config node.toml",
    "check-config --config missing.toml",
    "serve --exit-with-parent --config missing.toml",
    "health --config missing.toml",
    "health --config node.toml",
    "cluster status --config missing.toml",
    "cluster status",
    "components",
    "status",
    "events",
    "cluster secret",
    "cluster ca --secret-file cluster.secret",
    "cluster ca --secret-file missing.secret",
    "connect --password-file secret",
    "connect --copy-to .",
    "connect --copy-to secret",
    "connect --password-file missing.secret --node 127.0.0.1:1",
)


class Program:
    def __init__(self, binary, scratch):
        self.binary, self.scratch = binary, scratch
        with contextlib.ExitStack() as held:
            sockets = {name: held.enter_context(socket.create_server(("127.0.0.1", 0))) for name in PORTS}
            self.ports = {name: bound.getsockname()[1] for name, bound in sockets.items()}
        environment = {name: value for name, value in os.environ.items() if not name.startswith("SWITCHYARD_")}
        environment |= {"SWITCHYARD_API": f"127.0.0.1:{self.ports['API']}", "SECRET": "secret"}
        environment["CLUSTER_SECRET"] = CLUSTER_SECRET
        self.options = {"cwd": scratch, "env": environment, "text": True, "stdin": subprocess.DEVNULL}

    def interfaces(self):
        self.run("cluster certs --dir . --node n1").check_returncode()
        (self.scratch / "secret").write_text("0123456789abcdef\n")
        (self.scratch / "cluster.secret").write_text(CLUSTER_SECRET)
        (self.scratch / "both.pem").write_text("".join((self.scratch / n).read_text() for n in ("n1.pem", "n1.key")))
        config = re.sub(r"@(\w+)@", lambda name: str(self.ports[name[1]]), (CONFIG / "node.template").read_text())
        (self.scratch / "node.toml").write_text(config)
        yield from self.flags("")
        for file in sorted(CONFIG.glob("*.toml")):
            yield from self.keys(file)
        for command in COMMANDS_WITHOUT_NODE:
            yield f"exit without a node: {command}: {self.run(command).returncode}"
        with self.start("serve --config node.toml") as node:
            wait_for("the node to be ready", lambda: self.get("/readyz")[0] == 200)
            yield from self.running_node()
        yield f"exit: serve after SIGTERM: {node.returncode}"

    def run(self, command):
        arguments = [self.binary, *command.split()]
        return subprocess.run(arguments, capture_output=True, timeout=TIMEOUT, check=False, **self.options)

    @contextlib.contextmanager
    def start(self, command, stdout=None):
        with subprocess.Popen([self.binary, *command.split()], stdout=stdout, **self.options) as process:
            try:
                yield process
            finally:
                process.terminate()

    def flags(self, command):
        page, name = self.run(f"{command} -h").stdout, f"flag: switchyard{command}"
        usage = re.search(r"Usage: \S+(.*)", page)[1]
        yield f"{name} requires {re.findall(r'--[a-z-]+', usage)} and {usage.count('<')} values"
        entries = re.findall(r"(?m)^ {2,6}(?:(-\w), )?(--[\w-]+|<\S+>)( <\S+>)?(.*(?:\n {8,}.*)*)", page)
        for short, flag, value, description in entries:
            flag = "ARGUMENT" if flag.startswith("<") else flag
            yield f"{name} {flag}{' VALUE' if value else ''}"
            if short:
                yield f"{name} {flag} short {short}"
            for kind, values in re.findall(r"\[(env|possible values): ([^]=]*)", description):
                yield from (f"{name} {flag} {kind} {one}" for one in values.split(", "))
            # Other defaults are descriptions, such as "all nodes".
            for default in re.findall(r"\[default: ([\d.:]+|\w+(?=] \[possible))]", description):
                yield f"{name} {flag} default {default}"
        for subcommand in re.findall(r"(?m)^  (?!help\b)([a-z][\w-]*)", page):
            yield from self.flags(f"{command} {subcommand}")

    def keys(self, file):
        """A key works if its value is accepted and a value of the wrong type is not, which shows that it is read."""
        lines = file.read_text().splitlines()
        checked = self.check_config(lines)
        if checked.returncode != 0:
            print(f"{file.name} is rejected:\n{checked.stderr}")
            return
        section = ""
        for number, line in enumerate(lines):
            key, is_key, _ = line.partition(" = ")
            if line.startswith("["):
                section = line.strip("[]")
            elif is_key and self.check_config([*lines[:number], f"{key} = 0.5", *lines[number + 1:]]).returncode == 64:
                yield f"key: {section}.{line}"

    def check_config(self, lines):
        (self.scratch / "checked.toml").write_text("\n".join(lines))
        return self.run("check-config --config checked.toml")

    def running_node(self):
        with self.connect("a.test") as sender, self.connect("b.test"):
            # A waiting stanza and a failed s2s stream fill lists that would otherwise be empty.
            self.connect("away.test").close()
            wait_for("away.test to leave", lambda: '"away.test"' not in self.run("components --json").stdout)
            sender.sendall(b"<message from='a.test' to='away.test'/><message from='a.test' to='remote.test'/>")
            read_until(sender, b"<error")
            yield from self.trace(sender)
            for route in ROUTES:
                status, content_type, body = self.get(route)
                yield f"http: {route}: {status} {content_type}".strip()
                if route.startswith("/readyz"):
                    yield from json_fields(route, body)
            yield from metrics(self.get("/metrics")[2])
            instance = json.loads(self.run("components --domain a.test --json").stdout)["components"][0]["instance"]
            for command in COMMANDS:
                done = self.run(command.replace("INSTANCE", instance))
                yield f"exit: {command}: {done.returncode}"
                if command.endswith("--json"):
                    yield from json_fields(command.removesuffix(" --json"), done.stdout)
                if command.startswith("cluster drain"):
                    status, _, body = self.get("/readyz")
                    yield f"http: /readyz when drained: {status}"
                    yield from json_fields("/readyz when drained", body)

    def trace(self, sender):
        output = self.scratch / "trace.json"

        def is_traced():
            sender.sendall(b"<message from='a.test' to='b.test' id='1'/>")
            return "\n" in output.read_text()

        with output.open("w") as file, self.start("trace --to b.test --payload --json", file):
            wait_for("a traced stanza", is_traced)
        yield from json_fields("trace", output.read_text().splitlines()[0])

    def connect(self, domain):
        stream = socket.create_connection(("127.0.0.1", self.ports["COMPONENT"]), TIMEOUT)
        authenticate(stream, domain, "secret")
        return stream

    def get(self, route):
        with contextlib.closing(HTTPConnection("127.0.0.1", self.ports["HTTP"], TIMEOUT)) as connection:
            connection.request("GET", route)
            response = connection.getresponse()
            return response.status, response.getheader("content-type", ""), response.read().decode()


def metrics(page):
    for name, kind in re.findall(r"(?m)^# TYPE (\S+) (\S+)", page):
        yield f"metric: {name} {kind}"
    for name, labels in re.findall(r"(?m)^(\w+)\{(.*)\}", page):
        for label, value in re.findall(r'(\w+)="(.*?)"', labels):
            is_enumeration = label in ("reason", "condition", "result", "outcome", "direction")
            yield f"metric: {name} label {label}{f'={value}' if is_enumeration else ''}"


def json_fields(source, output):
    while output := output.lstrip():
        document, end = json.JSONDecoder().raw_decode(output)
        yield from (f"json: {source}: {field}" for field in fields("", document))
        output = output[end:]


def fields(path, value):
    if isinstance(value, dict):
        for key, inner in value.items():
            yield f"{path}.{key} {type(inner).__name__}"
            if key not in MAPS:
                yield from fields(f"{path}.{key}", inner)
    elif isinstance(value, list):
        for inner in value:
            yield from fields(f"{path}[]", inner)


def wait_for(what, condition):
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with contextlib.suppress(ConnectionError):
            if condition():
                return
        time.sleep(0.1)
    raise TimeoutError(f"timed out waiting for {what}")
