"""The servers, the nodes, and the three routes between a component and a server.

Each scenario has a role, and each role has one component domain per route, so scenarios can run concurrently.
"""

import os
from dataclasses import dataclass

from driver.endpoints import Client

# Set by tests/interop/current-servers. docs/guides/servers.md lists the problems of those versions.
IS_CURRENT = os.environ.get("SWITCHYARD_CURRENT_SERVERS") == "1"
SECRET = "secret"
NODES = {"sy1": "127.0.0.11", "sy2": "127.0.0.12", "sy3": "127.0.0.13"}
# DNS sends all incoming s2s streams to this node.
S2S_NODE = "sy1"
CLUSTER_DOMAIN = "cluster.example"

DELEGATES = ("late", "later", "sharing")
SHARED = ("first", "second")
ROLES = (
    "table", "room", "strict", "irc", "size", "fatal", "slixmpp", "trusted", "untrusted", "idle", *DELEGATES, *SHARED,
)
# ejabberd listeners with several `hosts`, by port. The cluster has no uplink for the role "unknown".
SHARED_LISTENERS = {5350: (*SHARED, "unknown"), 5351: ("sharing", "idle")}

NODE_PORT, STRICT_PORT, TRUSTED_PORT = 8888, 8889, 8890


@dataclass(frozen=True)
class Server:
    name: str
    address: str
    user: str

    @property
    def domain(self):
        return f"{self.name}.example"

    @property
    def routes(self):
        return [Route(self, name) for name in ("direct", "uplink", "s2s")]

    def port(self, role):
        """ejabberd has its options per listener, Prosody per component."""
        listeners = {5348: ("trusted",), **SHARED_LISTENERS} if self == EJABBERD else {}
        return next((port for port, roles in listeners.items() if role in roles), 5347)

    async def client(self):
        client = Client(self.domain)
        await client.log_in(self.address, self.user)
        return client


@dataclass(frozen=True)
class Route:
    server: Server
    name: str

    def __str__(self):
        return f"{self.server.name} {self.name}"

    def domain(self, role):
        if self.name == "s2s":
            return f"{role}-{self.server.name}.{CLUSTER_DOMAIN}"
        return f"{role}-{self.name}.{self.server.domain}"

    def namespaces(self, role):
        """The namespaces that the server delegates to a role in DELEGATES."""
        return {f"urn:example:{self.name}:{role}:{name}" for name in ("one", "two", "three")}


PROSODY = Server("prosody", "127.0.0.21", "romeo")
EJABBERD = Server("ejabberd", "127.0.0.31", "juliet")
SERVERS = (PROSODY, EJABBERD)
