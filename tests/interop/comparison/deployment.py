"""Starts the servers and the cluster, and connects components to them."""

import asyncio

from driver import servers
from driver.endpoints import Endpoint, eventually
from driver.launcher import Launcher
from driver.report import PATIENCE, expect

from . import configs
from .topology import CLUSTER_DOMAIN, EJABBERD, NODE_PORT, NODES, PROSODY, ROLES, S2S_NODE, SECRET, SERVERS


class ComparisonDeployment(Launcher):
    def __init__(self, directory, binary):
        super().__init__(directory, binary, NODES)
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
            config = self.write(f"{name}.toml", configs.node(name, filter(self.more_domains.get, self.more_domains)))
            servers.wait_for_port(address, NODE_PORT, self.start_node(name, config))
        await eventually(self.find_holders)

    async def find_holders(self):
        self.holders = await self.uplinks(S2S_NODE)
        expect(len(self.holders), len(ROLES) * len(SERVERS) + sum(self.more_domains.values()))

    def address(self, route, role, port=NODE_PORT, offset=1):
        """Where a component connects. Offset 0 is the node with the server's stream; 1 and 2 are the other nodes."""
        if route.name == "direct":
            return route.server.address, route.server.port(role)
        holder = list(NODES).index(self.holders.get(route.domain(role), S2S_NODE))
        return list(NODES.values())[(holder + offset) % len(NODES)], port

    async def component(self, route, role, factory=Endpoint, **where):
        return await connected(route.domain(role), self.address(route, role, **where), factory)


async def connected(domain, address, factory=Endpoint, secret=SECRET):
    component = factory(domain)
    await asyncio.wait_for(component.connect(address, secret), PATIENCE)
    return component
