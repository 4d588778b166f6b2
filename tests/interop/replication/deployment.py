"""DNS, Prosody, ngircd, PostgreSQL and three nodes, configured from the cluster, gateway and replica guides."""

import os
import pathlib
import re
import shutil
import subprocess
import time

from driver import irc, page, servers
from driver.endpoints import Client, eventually
from driver.launcher import Launcher
from driver.report import expect

DEBIAN = [
    "prosody", "lua-sec", "lua-unbound", "jabber-muc", "biboumi", "ngircd", "postgresql", "libmagic1", "dnsmasq-base",
    "iproute2", "openssl",
]
GUIDE = page.DOCS / "guides/replicas.md"
CONNECT = page.DOCS / "guides/connect.md"
SCALE = "Scale a bot or a room service"
SECRET = "5e5a3e-0f-the-gateway"
NODES = {"node1": "127.0.0.11", "node2": "127.0.0.12", "node3": "127.0.0.13"}
HOST, PROSODY = "chat.example", "127.0.0.21"
# The parent domain of the components on each route.
ZONES = {"uplink": HOST, "s2s": "cluster.example"}
COMPONENTS = ("irc", "bot", "rooms", "groups")
UPLINKED = [f"{name}.{HOST}" for name in COMPONENTS]
# Remote servers find each domain on these nodes, in this order.
SRV_TARGETS = ("node3", "node2", "node1")
DATABASE = "127.0.0.51"
# The guides' listener, with its TLS. Port 8888 is the same without.
TLS_PORT = 8887
# The observers in the rooms, which connect to each of these nodes.
OBSERVERS = {(node, route): f"{node}-{route}.example" for node in ("node1", "node2") for route in ZONES}
USERS = [f"user{number}" for number in range(24)]

FEDERATION = f"""
[s2s]
certfiles = ["{ZONES['s2s']}.pem"]
outgoing.tls = {{mode = "starttls_required", verify_mode = "peer", cacertfile = "ca.pem"}}
[[listen.s2s]]
port = 5269
tls = {{mode = "starttls_required", verify_mode = "peer", cacertfile = "ca.pem", dialback = true}}
"""

# Prosody 0.12 sends its queue for a new s2s stream only after the features that follow SASL. A stanza that it routes
# between <success/> and those features goes first, to any server. This module logs such stanzas, and changes nothing.
OVERTAKING = """
module:hook("route/remote", function (event)
    local session = prosody.hosts[event.from_host].s2sout[event.to_host]
    if session and session.type == "s2sout" and session.sendq then
        module:log("warn", "Sent ahead of the queue: %s", event.stanza.attr.id)
    end
end)
"""


def declarations(scaled):
    """A table for each domain: the replica guide's if its first label is in `scaled`, or else the gateway guide's."""
    gateway = page.sample("Declare the gateway", "toml", page.GATEWAY)
    tables = {name: page.changed(gateway, {"irc": name}) for name in COMPONENTS}
    for name, table in zip(("bot", "rooms"), page.sample(SCALE, "toml", GUIDE).split("\n\n"), strict=True):
        if name in scaled:
            tables[name] = f"{table}\n"
    by_uplink = "".join(tables.values())
    by_s2s = page.changed(by_uplink, {HOST: ZONES["s2s"], 'server = "10.0.0.21:5347"\n': ""})
    observers = "".join(f'[[component]]\ndomain = "{domain}"\npassword = "{SECRET}"\nbalance = "local"\n'
                        for domain in OBSERVERS.values())
    return by_uplink + by_s2s + observers


def node_config(address, scaled):
    """The guides' samples, bound to one address so that three nodes fit on one machine."""
    cluster = page.sample("Three nodes with TLS", "text", page.CLUSTER)
    cluster = page.changed(cluster, {
        "[node]\n": '[node]\ndata_dir = "${HOSTNAME}"\n', "127.0.0.1": "0.0.0.0",
        '["cluster.internal"]': '["cluster.internal", "switchyard-peers"]'})
    encrypted = f"[[listen.component]]\nport = {TLS_PORT}\n"
    encrypted += page.sample("Encrypt component connections", "text", page.CLUSTER)
    return page.changed(f'{cluster}{encrypted}{declarations(scaled)}{FEDERATION}[api]\nlisten = "{address}:7381"\n', {
        "0.0.0.0": address, "\nport = ": f'\nip_address = "{address}"\nport = ', "10.0.0.21": PROSODY})


def prosody_component(domain):
    sample = page.sample("Prepare Prosody", "lua", page.GATEWAY)
    return page.changed(sample, {"irc.chat.example": domain, "SECRET": SECRET})


def direct_biboumi(domain):
    """biboumi's configuration before the gateway guide. Lines that are appended override it."""
    return (f"hostname={domain}\npassword={SECRET}\nxmpp_server_ip=10.0.0.21\nport=5347\n"
            "db_name=/var/lib/biboumi/biboumi.sqlite\n")


def dns_records():
    records = ["local=/internal/", f"host-record={HOST},{PROSODY}", f"host-record=db.internal,{DATABASE}"]
    for name, address in NODES.items():
        hosts = (f"{name}.internal", "cluster.internal", "switchyard-peers")
        records += [f"host-record={host},{address}" for host in hosts]
    for domain in (domain.replace(HOST, ZONES["s2s"]) for domain in UPLINKED):
        for priority, name in enumerate(SRV_TARGETS):
            records.append(f"srv-host=_xmpp-server._tcp.{domain},{name}.internal,5269,{priority}")
    return records


class LoopbackDeployment(Launcher):
    def __init__(self, directory, binary, scaled=("bot", "rooms")):
        super().__init__(directory, binary, NODES)
        self.scaled, self.ircds = scaled, {}

    async def start(self):
        authority = servers.Authority(self.directory)
        for zone in ZONES.values():
            authority.issue(zone, zone, f"*.{zone}")
        self.programs.append(servers.dns(self.directory, dns_records()))
        self.start_prosody()
        self.start_database()
        for number, route in enumerate(ZONES):
            (self.directory / route).mkdir()
            ircd = self.ircds[route] = irc.Server(self.directory / route, f"127.0.0.{41 + number}")
            program = self.spawn(f"ngircd-{route}", "/usr/sbin/ngircd", "--nodaemon", "--config", ircd.config)
            servers.wait_for_port(ircd.address, irc.PORT, program)
        for name in ("components", *COMPONENTS):
            self.write(f"{name}.secret", SECRET).chmod(0o600)
        secret = self.write("cluster.secret", await self.run("switchyard cluster secret"))
        secret.chmod(0o600)
        self.write("cluster-ca.pem", await self.run(f"switchyard cluster ca --secret-file {secret}"))
        await self.start_nodes()
        # The connectors prefer node1, which then has nothing but the gateways.
        await self.gather_on("node3")

    def start_database(self):
        tools = max(pathlib.Path("/usr/lib/postgresql").glob("*/bin"))
        data = self.directory / "postgresql"
        data.mkdir()
        shutil.chown(data, "postgres")
        servers.run(tools / "initdb", "--no-sync", "--auth=trust", "-U", "biboumi", data, user="postgres", cwd=data)
        # `soak` runs the gateways on machines in this network.
        with (data / "pg_hba.conf").open("a") as rules:
            print("host all all 10.0.0.0/24 trust", file=rules)
        options = ["-F", "-D", data, "-k", data, "-h", DATABASE]
        server = self.spawn("postgresql", tools / "postgres", *options, user="postgres")
        while subprocess.call([tools / "pg_isready", "-q", "-h", DATABASE, "-U", "biboumi", "-d", "postgres"]) != 0:
            assert server.process.poll() is None, "PostgreSQL has exited"
            time.sleep(0.1)
        for route in ZONES:
            servers.run(tools / "createdb", "--host", DATABASE, "--username=biboumi", route)

    def start_prosody(self):
        options = f'component_interfaces = {{ "{PROSODY}" }}\nallow_unencrypted_plain_auth = true\n'
        self.write("mod_overtaking.lua", OVERTAKING)
        after = 'modules_enabled = { "overtaking" }\n' + "".join(map(prosody_component, UPLINKED))
        self.programs.append(servers.prosody(self.directory, HOST, PROSODY, False, options, after))
        # Copying an account is much faster than running prosodyctl for each user.
        [account] = self.directory.glob("data/*/accounts/romeo.dat")
        for user in USERS:
            shutil.copy(account, account.with_stem(user))

    def sent_early_by_prosody(self):
        """The ids of the stanzas with which Prosody has overtaken its own queue."""
        return set(re.findall(r"Sent ahead of the queue: (\S+)", (self.directory / "prosody.log").read_text()))

    async def start_nodes(self):
        """Starts the nodes that are not running, and waits until the cluster is healthy."""
        for name in NODES.keys() - self.live_nodes():
            config = self.write(f"{name}.toml", node_config(NODES[name], self.scaled))
            self.start_node(name, config, env=os.environ | {"HOSTNAME": name})

        async def healthy():
            for name, address in NODES.items():
                await self.run(f"switchyard health --http {address}:7391")
                await self.query("switchyard cluster status", name)
            expect(set(await self.uplinks()), set(UPLINKED))
        await eventually(healthy)

    async def gather_on(self, target):
        """Drains the other nodes, which moves components and uplinks here, and undrains them."""
        # Leadership can pass to a node that is already drained. With node1 last, it at least leaves node1.
        others = [name for name in reversed(NODES) if name != target]
        for name in others:
            await self.run(f"switchyard cluster drain {name} --api {NODES[target]}:7381")

        async def moved():
            expect(await self.uplinks(), dict.fromkeys(UPLINKED, target))
        await eventually(moved)
        for name in others:
            await self.run(f"switchyard cluster undrain {name} --api {NODES[target]}:7381")
        await self.start_nodes()

    async def users(self, count=None):
        clients = [Client(HOST) for _ in USERS[:count]]
        for client, name in zip(clients, USERS):
            await client.log_in(PROSODY, name)
        return clients
