"""Runs nodes of any release. Their addresses are stored with their data, so the caller needs a network of its own."""

import json
import subprocess
import sys
import time
from http.client import HTTPConnection
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "interop"))

FIXTURES = Path(__file__).resolve().parent / "fixtures"
TIMEOUT = 60
SECRET = "a secret of all components"
RELEASES = ("0f9ccac6", "566df520", "72cfface", "c72c226f", "ebfac46f", "b2b1286d")
# The first release with each feature.
FEATURES = {
    "holds": "566df520",
    "uplinks": "566df520",
    "replicas": "72cfface",
    "resumption": "c72c226f",
    "rejoin": "c72c226f",
    "declarations": "ebfac46f",
    "marks": "ebfac46f",
    "events": "ebfac46f",
    "saved joins": "ebfac46f",
    "joins of a running node": "b2b1286d",
    "saved notices": "b2b1286d",
    "declaration marks": "b2b1286d",
}
MEMBERS = ("n1", "n2", "n3")
PLAIN, EXCLUSIVE, STANDBY, SENDER, SHORT_HOLD = range(8001, 8006)
SERVER = ("127.0.0.100", 5347)
UPLINKS = GATEWAY, ROOMS, NOTICES, BOUNCES = [f"{name}.chat.test" for name in ("irc", "rooms", "notices", "bounces")]
DECLARED = "declared.test"
# Twice the defaults, because many clusters share the processors.
TIMINGS = "heartbeat = 500\nelection_timeout_min = 3000\nelection_timeout_max = 4000"


def has(release, feature):
    return RELEASES.index(release) >= RELEASES.index(FEATURES[feature])


def address(name):
    return f"127.0.0.{name.removeprefix('n')}"


def configuration(release, name, is_cluster, declares):
    def since(feature, text):
        return text if has(release, feature) else ""

    def listener(port, keys="", hold=600_000):
        keys += since("holds", f"hold = {hold}\n")
        return f'[[listen.component]]\nip_address = "{host}"\nport = {port}\npassword = "{SECRET}"\n{keys}'

    host = address(name)
    members = json.dumps([f"{member}={address(member)}:7371" for member in MEMBERS])
    peers = f"members = {members}" if name in MEMBERS else f'seeds = ["{address("n2")}:7371"]'
    share = 'conflict_behaviour = "share"\n'
    return "\n".join([
        f'[general]\nhosts = ["host.test"]\n[node]\nname = "{name}"\ndata_dir = "{name}"',
        f'[api]\nlisten = "{host}:7381"\n[http]\nlisten = "{host}:7391"',
        f'[cluster]\nname = "stored"\nlisten = "{host}:7371"\n{peers}\n{TIMINGS}' if is_cluster else "",
        listener(PLAIN),
        listener(EXCLUSIVE, 'conflict_scope = "cluster"\nhidden_components = true\n' + since("holds", "s2s = false\n")),
        since("replicas", listener(STANDBY, f'{share}balance = "standby"\n' + since("rejoin", "rejoin = true\n"))),
        since("replicas", listener(SENDER, f'{share}balance = "sender"\n')),
        since("rejoin", listener(SHORT_HOLD, "rejoin = true\n", hold=100)),
        since("uplinks", f'[[uplink]]\nserver = "{SERVER[0]}:{SERVER[1]}"\ndomains = {json.dumps(UPLINKS)}'),
        since("uplinks", f'password = "{SECRET}"'),
        since("declarations", f'[[component]]\ndomain = "{DECLARED}"\npassword = "its own secret"') if declares else "",
    ])


class Nodes:
    """The nodes whose data directories are in `directory`, configured with the keys of `release`."""

    def __init__(self, binary, release, directory, is_cluster):
        self.binary, self.release, self.directory, self.is_cluster = binary, release, directory, is_cluster
        self.names = MEMBERS if is_cluster else MEMBERS[:1]
        self.running = {}

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        self.kill(*self.running)
        if kind:
            for log in sorted(self.directory.glob("*.log")):
                print(f"--- {log.name}", *log.read_text().splitlines()[-25:], sep="\n", file=sys.stderr)

    def start(self, *names, declares=True):
        for name in names:
            (self.directory / f"{name}.toml").write_text(configuration(self.release, name, self.is_cluster, declares))
            with (self.directory / f"{name}.log").open("a") as log:
                command = [self.binary, "serve", "--config", f"{name}.toml"]
                self.running[name] = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)

    def wait_until_ready(self, *names):
        for name in names:
            wait_for(f"{name} to be ready", lambda name=name: self.is_ready(name))

    def is_ready(self, name):
        assert self.running[name].poll() is None, f"{name} has exited with {self.running[name].returncode}"
        connection = HTTPConnection(address(name), 7391, TIMEOUT)
        try:
            connection.request("GET", "/readyz")
            return connection.getresponse().status == 200
        except ConnectionError:
            return False
        finally:
            connection.close()

    def stop(self, *names):
        for name in names:
            self.running[name].terminate()
        for name in names:
            assert self.running.pop(name).wait(TIMEOUT) == 0, f"{name} did not stop cleanly"

    def kill(self, *names):
        for name in names:
            self.running[name].kill()
        for name in names:
            self.running.pop(name).wait()

    def run(self, name, command):
        arguments = [self.binary, *command.split(), "--api", f"{address(name)}:7381"]
        return subprocess.run(arguments, capture_output=True, text=True, timeout=TIMEOUT, check=False)

    def change(self, name, command):
        done = self.run(name, command)
        assert done.returncode == 0, f"{command}: {done.stderr}"

    def query(self, name, command):
        """Waits for the API. The exit code is ignored, because a member that is down makes it 1."""
        def output():
            assert self.running[name].poll() is None, f"{name} has exited with {self.running[name].returncode}"
            return self.run(name, f"{command} --json").stdout

        return json.loads(wait_for(f"`{command}` on {name}", output))


def wait_for(what, condition):
    deadline = time.monotonic() + TIMEOUT
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {what}")
        time.sleep(0.2)
    return result
