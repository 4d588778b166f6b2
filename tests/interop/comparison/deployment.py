"""Starts the servers and the cluster, and connects components to them."""

import asyncio
import json
import subprocess
import sys

from driver import servers
from driver.report import PATIENCE, expect

from . import configs
from .endpoints import Endpoint, eventually
from .topology import CLUSTER_DOMAIN, EJABBERD, NODE_PORT, NODES, PROSODY, ROLES, S2S_NODE, SECRET, SERVERS


class Deployment:
    def __init__(self, directory, binary):
        self.directory, self.binary = directory, binary
        self.programs = []
        # Per server, a directly connected component. Unlike a client, it can use any local part and resource.
        self.peers = {}
        # Per domain, the node that opened its uplink.
        self.holders = {}
        # Further components of Prosody, and whether the nodes declare them.
        self.more_domains = {}

    async def start_servers(self):
        home = self.directory
        authority = servers.Authority(home)
        for domain in (PROSODY.domain, EJABBERD.domain, CLUSTER_DOMAIN):
            authority.issue(domain, domain, f"*.{domain}")
        self.programs.append(servers.dns(home, configs.dns()))
        prosody = configs.prosody(home, self.more_domains)
        self.programs.append(servers.prosody(home, PROSODY.domain, PROSODY.address, False, *prosody))
        self.programs.append(servers.ejabberd(home, EJABBERD.domain, EJABBERD.address, *configs.ejabberd()))
        for server in SERVERS:
            self.peers[server] = await connected(f"peer.{server.domain}", (server.address, server.port("peer")))

    async def start_cluster(self):
        for name, address in NODES.items():
            config = self.directory / f"{name}.toml"
            config.write_text(configs.node(name, filter(self.more_domains.get, self.more_domains)))
            node = servers.Program(name, [self.binary, "serve", "--config", config], config.with_suffix(".log"))
            self.programs.append(node)
            servers.wait_for_port(address, NODE_PORT, node)
        await eventually(self.find_holders)

    async def find_holders(self):
        command = [self.binary, "s2s", "status", "--json", "--api", f"{NODES[S2S_NODE]}:7381"]
        done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        self.holders = {
            stream["own"]: stream["node"] for stream in json.loads(done.stdout)["streams"]
            if (stream["direction"], stream["state"]) == ("uplink", "open")}
        expect(len(self.holders), len(ROLES) * len(SERVERS) + sum(self.more_domains.values()))

    def address(self, route, role, port=NODE_PORT, offset=1):
        """Where a component connects. Offset 0 is the node with the server's stream; 1 and 2 are the other nodes."""
        if route.name == "direct":
            return route.server.address, route.server.port(role)
        holder = list(NODES).index(self.holders.get(route.domain(role), S2S_NODE))
        return list(NODES.values())[(holder + offset) % len(NODES)], port

    async def component(self, route, role, factory=Endpoint, **where):
        return await connected(route.domain(role), self.address(route, role, **where), factory)

    def show_logs(self):
        for program in self.programs:
            print(f"--- the end of the log of {program.name}\n{servers.tail(program.log)}", file=sys.stderr)

    def stop(self):
        for program in reversed(self.programs):
            program.stop()


async def connected(domain, address, factory=Endpoint):
    component = factory(domain)
    await asyncio.wait_for(component.connect(address, SECRET), PATIENCE)
    return component
