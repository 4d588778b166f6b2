"""Nodes are killed, restarted and drained while the users of every gateway chat."""

import asyncio
import collections

from driver.endpoints import eventually
from driver.ledger import STRICT, Exemptions
from driver.report import PATIENCE, expect

from .conversation import LOSSY
from .deployment import NODES


class Outages:
    def __init__(self, deployment, gateways, report):
        self.deployment, self.gateways, self.report = deployment, gateways, report

    async def run(self):
        events = [
            ("the gateways' node is killed", self.kill_gateway_node, False),
            ("all nodes are restarted in turn", self.restart_all, True),
            ("two nodes are drained", self.gather_on_leader, True),
            ("the leader is killed, with the gateways and uplinks", self.kill_leader, False),
        ]
        for what, event, lossless in events:
            await self.observe(what, event, lossless)
            if self.report.failed:
                return
            await self.deployment.start_nodes()

    async def observe(self, what, event, lossless):
        before = {gateway: await self.identities(gateway) for gateway in self.gateways}
        conversations = {gateway: gateway.conversations() for gateway in self.gateways}

        async def happen():
            await asyncio.gather(*(it.flows() for each in conversations.values() for it in each))
            await event()

        async def verify(gateway):
            exemptions = self.lossless(gateway.route) if lossless else LOSSY
            for tally in await asyncio.gather(*(each.finish(exemptions) for each in conversations[gateway])):
                print(f"   {gateway.domain}: {tally}", flush=True)
            roles = [role for role, _ in before[gateway]]
            expect(list(zip(roles, await self.deployment.instances(gateway.domain, *roles))), before[gateway])

        if not await self.report.check("cluster", what, happen(), 6 * PATIENCE):
            return
        outcome = "no message is lost, duplicated or reordered" if lossless else "everyone still reads and writes"
        await asyncio.gather(*(
            self.report.check(gateway.domain, f"{outcome}, and the instances stay", verify(gateway), 4 * PATIENCE)
            for gateway in self.gateways))
        await self.report.check("cluster", "no program has exited by itself", self.none_exited())

    def lossless(self, route):
        """Excuses only what Prosody itself does when it replaces an s2s stream."""
        if route == "uplink":
            return STRICT
        return Exemptions(
            # It bounces what it wrote after a stopping node's last acknowledgement.
            bounce=lambda message: message.bounce == "recipient-unavailable",
            reordering=lambda message: set(message.overtaken.values()) <= self.deployment.sent_early_by_prosody())

    async def none_exited(self):
        expect([program.name for program in self.deployment.exited()], [])

    async def identities(self, gateway):
        return sorted((row["role"], row["instance"]) for row in await self.deployment.rows(gateway.domain))

    async def active_nodes(self):
        """How many active instances of the gateways each node has."""
        rows = [row for gateway in self.gateways for row in await self.deployment.rows(gateway.domain)]
        return collections.Counter(row["node"] for row in rows if row["role"] == "active")

    async def kill_gateway_node(self):
        """The uplinks survive on another node, so errors for lost stanzas could reach the rooms."""
        # This is node1, with an instance of every gateway, unless it stalled and the connectors left it.
        [(victim, _)] = (await self.active_nodes()).most_common(1)
        assert victim not in (await self.deployment.uplinks()).values(), f"{victim} holds an uplink"
        self.deployment.kill(self.deployment.nodes[victim])

    async def restart_all(self):
        for name in NODES:
            expect(await self.deployment.stop(self.deployment.nodes[name]), [0])
            await self.deployment.start_nodes()

    async def gather_on_leader(self):
        async def known():
            leader = await self.deployment.leader()
            assert leader in NODES, "the cluster has no leader"
            return leader
        await self.deployment.gather_on(await eventually(known))

    async def kill_leader(self):
        async def nodes_in_use():
            uplinks = await self.deployment.uplinks()
            return {await self.deployment.leader(), *uplinks.values(), *await self.active_nodes()}

        # On a loaded machine, an election or a move can happen at any time.
        while len(nodes := await nodes_in_use()) > 1:
            await self.gather_on_leader()
        self.deployment.kill(self.deployment.nodes[nodes.pop()])
