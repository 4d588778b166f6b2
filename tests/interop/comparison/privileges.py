"""Delegation (XEP-0355), privileges (XEP-0356) and sending in a user's name, directly and through an uplink."""

import asyncio
import functools

from driver.endpoints import Endpoint, condition, element, eventually, kind
from driver.report import expect

from .topology import EJABBERD, PROSODY, TRUSTED_PORT

INFO = "http://jabber.org/protocol/disco#info"
# Seconds between the opening of the uplink and the component's first connection. The first exceeds the default `hold`,
# the second also the 32 s for which ejabberd waits for its disco queries.
DELAYS = {"late": 10, "later": 35}


class Delegate(Endpoint):
    """Advertises the feature NAMESPACE#VERSION for each delegated namespace and replies to delegated requests."""

    def __init__(self, domain, version):
        super().__init__(domain)
        self.jid, self.version = domain, version

    def take(self, stanza):
        super().take(stanza)
        if kind(stanza) != "iq" or stanza.get("type") not in ("get", "set"):
            return
        if node := stanza[0].get("node"):
            feature = element("feature", var=f"{node[node.index('urn:example'):]}#{self.version}")
            payload = element("query", feature, xmlns=INFO, node=node)
        else:
            result = f"<iq xmlns='jabber:client' type='result' {self.back(stanza.find('.//{*}iq'))}/>"
            forwarded = element("forwarded", result, xmlns="urn:xmpp:forward:0")
            payload = element("delegation", forwarded, xmlns=stanza[0].tag[1:].partition("}")[0])
        self.send(f"<iq type='result' {self.back(stanza)}>{payload}</iq>")

    def granted(self, path, attribute):
        return {found.get(attribute) for stanza in self.received for found in stanza.findall(path)
                if found.get("type") != "none"}

    def online(self):
        latest = {stanza.get("from"): stanza for stanza in self.received if kind(stanza) == "presence"}
        return {jid: stanza.findtext("{*}status") for jid, stanza in latest.items() if stanza.get("type") is None}


async def set_status(user, status, **attributes):
    user.post("presence", None, f"<status>{status}</status><priority>-1</priority>", **attributes)
    await user.request(user.domain, "<ping xmlns='urn:xmpp:ping'/>")


async def log_in(server):
    """Returns three sessions that are online. Called before the cluster starts."""
    users = [await server.client() for _ in range(3)]
    for user in users:
        await set_status(user, "early")
    return users


async def delegate(deployment, route, role, online):
    """Connects the component to each node in turn. Every connection must reach the same state."""
    server, namespaces = route.server, route.namespaces(role)
    user, account = await server.client(), f"{server.user}@{server.domain}"

    async def advertises(wanted):
        for entity in (server.domain, account):
            reply = await user.request(entity, element("query", xmlns=INFO))
            features = {feature.get("var") for feature in reply.findall(".//{*}feature")}
            expect({feature for feature in features if feature.rpartition("#")[0] in namespaces}, wanted)

    async def has_state(component):
        # Current ejabberd also lists its iq permission, even if that is empty.
        expect(component.granted("{*}privilege/{*}perm", "access") - {"iq"}, {"roster", "presence"})
        expect(component.granted("{*}delegation/{*}delegated", "namespace"), namespaces)
        # Prosody queries the features once per process, ejabberd once per connection.
        version = 1 if server == PROSODY else component.version
        await advertises({f"{namespace}#{version}" for namespace in namespaces})
        if server == PROSODY:
            expect(component.online(), online)
        else:
            # ejabberd sends no initial presence.
            assert component.online().items() <= online.items(), f"stale presence: {component.online()}"

    for version in (1, 2, 3):
        factory = functools.partial(Delegate, version=version)
        component = await deployment.component(route, role, factory, offset=version)
        await eventually(functools.partial(has_state, component))
        first = next(it for it in component.received if kind(it) == "presence" or it.find("{*}privilege") is not None)
        assert kind(first) == "message", "a presence arrived before the grant"
        for namespace in namespaces:
            expect(condition(await user.request(server.domain, element("query", xmlns=namespace))), None)
        expect(condition(await component.request(account, "<query xmlns='jabber:iq:roster'/>")), None)
        await component.close()
        if server == EJABBERD and route.name == "direct":
            # ejabberd cleans up after closing the socket, which could revoke the grants of the next connection.
            await eventually(lambda: advertises(set()))


async def in_users_name(deployment, route):
    component, user = await deployment.component(route, "trusted", port=TRUSTED_PORT), await route.server.client()
    for sender in (f"nurse@{user.domain}", f"nurse@{user.domain}/phone", user.domain, "guest@elsewhere.example"):
        message = await user.expect_id(f"a message from {sender}", component.post("message", user.jid, sender=sender))
        expect(message.get("from"), sender)


async def forged_sender(deployment, route):
    """The listener accepts any sender, but the uplink does not."""
    component, user = await deployment.component(route, "untrusted", port=TRUSTED_PORT), await route.server.client()
    forged = component.post("message", user.jid, sender=f"nurse@{user.domain}")
    await component.round_trip(user)
    assert condition(await component.expect_id("a bounce", forged))
    assert forged not in user.by_id


async def run(deployment, server, check, users):
    direct, uplink, _ = server.routes
    timers = {role: asyncio.create_task(asyncio.sleep(seconds)) for role, seconds in DELAYS.items()}
    for route in (direct, uplink):
        check(route, "a trusted component sends in a user's name", in_users_name(deployment, route))
    check(uplink, "another component cannot send in a user's name", forged_sender(deployment, uplink))

    staying, changing, leaving = users[server]
    arriving = await server.client()
    await set_status(changing, "changed")
    await set_status(leaving, "gone", type="unavailable")
    await set_status(arriving, "new")
    online = {staying.jid: "early", changing.jid: "changed", arriving.jid: "new"}
    # One after the other: Prosody forgets the features of all delegates when another one connects for the first time.
    await check(direct, "delegation and presence, with restarts", delegate(deployment, direct, "late", online))
    for role, timer in timers.items():
        await timer
        check(uplink, f"delegation and presence {DELAYS[role]} s late, with restarts",
              delegate(deployment, uplink, role, online))
    if server == EJABBERD:
        check(uplink, "late delegation on a listener with two domains", delegate(deployment, uplink, "sharing", online))
