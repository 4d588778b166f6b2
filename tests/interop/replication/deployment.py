"""DNS, Prosody, ngircd, HAProxy and three nodes, configured from the cluster guide and the replica guide."""

import asyncio
import json
import os
import shlex
import shutil
import subprocess
import sys

from comparison.endpoints import Client, eventually
from driver import irc, page, servers
from driver.report import expect

GUIDE = page.DOCS / "guides/replicas.md"
GATEWAY = "Make a gateway highly available"
SECRET = "secret"
NODES = {"node1": "127.0.0.11", "node2": "127.0.0.12", "node3": "127.0.0.13"}
HOST, PROSODY = "chat.example", "127.0.0.21"
# The parent domain of the components on each route.
ZONES = {"uplink": HOST, "s2s": "cluster.example"}
UPLINKED = [f"{name}.{HOST}" for name in ("irc", "bot", "rooms")]
USERS = [f"user{number}" for number in range(24)]

FEDERATION = f"""
[s2s]
certfiles = ["{ZONES['s2s']}.pem"]
outgoing.tls = {{mode = "starttls_required", verify_mode = "peer", cacertfile = "ca.pem"}}
[[listen.s2s]]
port = 5269
tls = {{mode = "starttls_required", verify_mode = "peer", cacertfile = "ca.pem", dialback = true}}
"""


def node_config(address):
    """The guides' samples, bound to one address so that three nodes fit on one machine."""
    cluster = page.sample("Three nodes with TLS", "text", page.DOCS / "guides/cluster.md").partition("[http]")[0]
    cluster = page.changed(cluster, {'file = "': 'file = "tls/', "[node]\n": '[node]\ndata_dir = "${NODE}"\n'})
    samples = page.sample(GATEWAY, "toml", GUIDE) + page.sample("Scale a bot or a room service", "toml", GUIDE)
    return page.changed(f'{cluster}{samples}{FEDERATION}[api]\nlisten = "{address}:7381"\n', {
        "0.0.0.0": address, "\nport = ": f'\nip_address = "{address}"\nport = ', "10.0.0.21": PROSODY,
        '["irc.chat.example"]': json.dumps(UPLINKED)})


class Deployment:
    def __init__(self, directory, binary):
        self.directory, self.binary = directory, binary
        self.programs, self.nodes = [], {}
        self.ircd = irc.Server(directory, "127.0.0.41")

    def spawn(self, name, *command, **options):
        self.programs.append(servers.Program(name, command, self.directory / f"{name}.log", **options))
        return self.programs[-1]

    def write(self, name, text):
        path = self.directory / name
        path.write_text(text)
        return path

    async def start(self):
        authority = servers.Authority(self.directory)
        for zone in ZONES.values():
            authority.issue(zone, zone, f"*.{zone}")
        self.programs.append(servers.dns(self.directory, [
            "local=/internal/", f"host-record={HOST},{PROSODY}", f"address=/{ZONES['s2s']}/{NODES['node1']}",
            *(f"host-record={name}.internal,{address}" for name, address in NODES.items())]))
        self.start_prosody()
        self.start_nodes()
        ircd = self.spawn("ngircd", "/usr/sbin/ngircd", "--nodaemon", "--config", self.ircd.config)
        servers.wait_for_port(self.ircd.address, irc.PORT, ircd)
        await self.uplinks_open()
        config = self.write("haproxy.cfg", page.sample(GATEWAY, "haproxy", GUIDE))
        servers.wait_for_port("127.0.0.1", 8888, self.spawn("haproxy", "/usr/sbin/haproxy", "-n", 100, "-f", config))

    def start_prosody(self):
        options = f'component_interfaces = {{ "{PROSODY}" }}\nallow_unencrypted_plain_auth = true\n'
        sample = page.sample(GATEWAY, "lua", GUIDE)
        components = "".join(page.changed(sample, {"irc.chat.example": domain}) for domain in UPLINKED)
        self.programs.append(servers.prosody(self.directory, HOST, PROSODY, False, options, components))
        # Copying an account is much faster than running prosodyctl for each user.
        [account] = self.directory.glob("data/*/accounts/romeo.dat")
        for user in USERS:
            shutil.copy(account, account.with_stem(user))

    def start_nodes(self):
        self.write("components.secret", SECRET).chmod(0o600)
        servers.run(self.binary, "cluster", "certs", "--dir", self.directory / "tls", *(f"--node={it}" for it in NODES))
        for name, address in NODES.items():
            config = self.write(f"{name}.toml", node_config(address))
            environment = os.environ | {"NODE": name}
            self.nodes[name] = self.spawn(name, self.binary, "serve", "--config", config, env=environment)
        for name, address in NODES.items():
            servers.wait_for_port(address, 8888, self.nodes[name])

    async def query(self, line, node="node1"):
        """Runs a `switchyard` command line and returns its JSON output."""
        command = [self.binary, *shlex.split(line)[1:], "--json", "--api", f"{NODES[node]}:7381"]
        done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True)
        assert done.returncode == 0, f"{line}: {done.stderr}{done.stdout}"
        return json.loads(done.stdout)

    def live_nodes(self):
        return [name for name, node in self.nodes.items() if node.process.poll() is None]

    async def uplinks_open(self):
        async def check():
            for node in self.live_nodes():
                command = [self.binary, "health", "--config", self.directory / f"{node}.toml"]
                done = await asyncio.to_thread(
                    subprocess.run, command, capture_output=True, env=os.environ | {"NODE": node})
                assert done.returncode == 0, f"{node} is not ready: {done}"
            streams = (await self.query("switchyard s2s status"))["streams"]
            expect({it["own"] for it in streams if (it["direction"], it["state"]) == ("uplink", "open")}, set(UPLINKED))
        await eventually(check)

    async def instances(self, domain, *roles):
        """Waits until every live node lists the same instances on live nodes, with these roles. Sorted by role."""
        async def check():
            views = []
            for node in self.live_nodes():
                rows = (await self.query(f"switchyard components --domain {domain}", node))["components"]
                views.append(sorted((row["role"], row["instance"], row["node"]) for row in rows))
                expect(tuple(role for role, _, _ in views[-1]), roles)
                expect(views[-1], views[0])
                expect({row["node"] for row in rows} - set(self.live_nodes()), set())
            return [instance for _, instance, _ in views[0]]
        return await eventually(check)

    async def users(self, count=None):
        clients = [Client(HOST) for _ in USERS[:count]]
        for client, name in zip(clients, USERS):
            await client.log_in(PROSODY, name)
        return clients

    def show_logs(self):
        for program in self.programs:
            print(f"--- the end of the log of {program.name}\n{servers.tail(program.log, 20)}", file=sys.stderr)

    def stop(self):
        for program in reversed(self.programs):
            program.process.kill()
            program.process.wait()
