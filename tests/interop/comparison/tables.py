"""Sends every case over every route, in both directions, and compares the result with a direct connection."""

import re

from driver.endpoints import condition, eventually

from . import cases
from .deployment import connected
from .topology import CLUSTER_DOMAIN, IS_CURRENT, NODE_PORT, NODES, PROSODY

LANG = "{http://www.w3.org/XML/1998/namespace}lang"
STREAM_NAMESPACE = re.compile(r"^\{jabber:(client|server|component:accept)\}")


def content(stanza):
    """The descendants of a stanza, independent of prefixes, quoting and the type of stream."""
    return [stanza.text, *(
        (STREAM_NAMESPACE.sub("{stream}", child.tag), child.attrib, child.text, child.tail, len(child))
        for child in stanza.iterfind(".//*"))]


class Transfer:
    """A table of cases on its way from one endpoint to another."""

    def __init__(self, table, sender, receiver):
        self.table, self.sender, self.receiver = table, sender, receiver
        self.ids = []

    async def send(self):
        for case in self.table:
            sender = self.sender.domain.join(case.sender) if case.sender else self.sender.jid
            to = self.receiver.domain.join(case.receiver) if case.receiver else self.receiver.jid
            self.ids.append(self.sender.post(case.kind, to, case.content, sender=sender, **case.attributes))
        await self.sender.round_trip(self.receiver)
        return self

    def outcomes(self, addresses=True):
        """Per case, the stanzas that arrived and the conditions of the bounces."""
        for identifier in self.ids:
            yield ([self.normalized(stanza, addresses) for stanza in self.receiver.by_id.get(identifier, [])],
                   [condition(stanza) for stanza in self.sender.by_id.get(identifier, [])])

    def normalized(self, stanza, addresses):
        # The servers add the language of the stream.
        attributes = {LANG: "en"} | stanza.attrib | {"id": None}
        for key, endpoint in (("from", self.sender), ("to", self.receiver)):
            attributes[key] = addresses and attributes[key].replace(endpoint.domain, "DOMAIN")
        return STREAM_NAMESPACE.sub("", stanza.tag), attributes, content(stanza)


async def baseline(server, transfer):
    def is_dropped(case):
        """With mod_privilege, current ejabberd drops iqs to bare JIDs from components that have no privilege."""
        return IS_CURRENT and server != PROSODY and case.kind == "iq" and case.receiver and not case.receiver[1]

    await transfer.send()
    missing = [case.name for case, (arrived, _) in zip(transfer.table, transfer.outcomes())
               if server.name in case.delivered_by and not arrived and not is_dropped(case)]
    assert not missing, f"not delivered: {missing}"


async def compare(direct, sender, receiver, to_cluster, addresses=True):
    transfer = await Transfer(direct.table, sender, receiver).send()
    expected = list(direct.outcomes(addresses))

    async def same():
        faults = []
        for case, (wanted, refused), (arrived, bounced) in zip(direct.table, expected, transfer.outcomes(addresses)):
            if case.ends_slixmpp and to_cluster:
                is_right = bounced and not arrived
            elif wanted:
                is_right = arrived == wanted and not bounced
            else:
                is_right = arrived or bounced or not refused
            if not is_right:
                result = f"arrived as {str(arrived)[:200]}" if arrived else bounced or "lost"
                faults.append(f"{case.name}: {result} (direct: {'delivered' if wanted else refused})")
        assert not faults, f"{len(faults)} of {len(expected)} differ: {'; '.join(faults)}"

    await eventually(same)


def payloads(server):
    """Current Prosody stalls after a long tag on every route but an uplink, which `losses` checks."""
    def has_long_tag(case):
        return re.search("<[^>]{1000}", case.content) or len(str(case.attributes)) > 1000

    return [case for case in cases.payloads() if not (IS_CURRENT and server == PROSODY and has_long_tag(case))]


async def run(deployment, server, check):
    direct, *others = server.routes
    components = {route: await deployment.component(route, "table") for route in server.routes}
    peer, user = deployment.peers[server], await server.client()
    for name, table, other in (("addresses", list(cases.addresses()), peer), ("payloads", payloads(server), peer),
                               ("payloads", payloads(server), user)):
        what, whom = f"{len(table)} {name}", "a user" if other is user else "another component"
        sent, got = Transfer(table, components[direct], other), Transfer(table, other, components[direct])
        await check(direct, f"{what} to {whom}", baseline(server, sent))
        await check(direct, f"{what} from {whom}", baseline(server, got))
        for route in others:
            check(route, f"{what} to {whom}", compare(sent, components[route], other, to_cluster=False))
            check(route, f"{what} from {whom}", compare(got, other, components[route], to_cluster=True))
        if server == PROSODY and other is peer:
            check("cluster", f"{what} on one node", within_cluster(sent, name, "sy1"))
            check("cluster", f"{what} across nodes", within_cluster(sent, name, "sy3"))


async def within_cluster(direct, name, node):
    sender = await connected(f"{name}-to-{node}.{CLUSTER_DOMAIN}", (NODES["sy1"], NODE_PORT))
    receiver = await connected(f"{name}-at-{node}.{CLUSTER_DOMAIN}", (NODES[node], NODE_PORT))
    # Prosody applies stringprep to the addresses that it forwards. Switchyard keeps their spelling.
    await compare(direct, sender, receiver, to_cluster=True, addresses=False)
