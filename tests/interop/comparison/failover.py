"""Restarts and kills the nodes that hold uplinks while bots sit in busy rooms (contract U1, U6)."""

import asyncio
import collections
import contextlib
import itertools
import json
import signal
import time

from driver.endpoints import body, condition, element, eventually, kind
from driver.report import PATIENCE, expect

from .privileges import INFO, Delegate
from .topology import EJABBERD, IS_CURRENT, NODE_PORT, NODES, PROSODY, SECRET

KICK_OLD, REFUSING = "kick.prosody.example", "refusing.prosody.example"
# These share a listener, so ejabberd revokes the delegations of both when either connection closes.
SHARED = ("first.ejabberd.example", "second.ejabberd.example")
SINGLE = "single.ejabberd.example"
# These share another listener, and only the first has privileges.
PRIVILEGED = ("privileged.ejabberd.example", "neighbour.ejabberd.example")
WITH_GAP = (REFUSING, SINGLE, *SHARED, *PRIVILEGED)
PORTS = {KICK_OLD: 5347, REFUSING: 5347, SINGLE: 5348, **dict.fromkeys(SHARED, 5349), **dict.fromkeys(PRIVILEGED, 5350)}
DELEGATED = (SINGLE, *SHARED, PRIVILEGED[0])
MESSAGE_INTERVAL = 0.05

PROSODY_COMPONENTS = f"""
Component "rooms.prosody.example" "muc"
    muc_room_locking = false
Component "{KICK_OLD}"
    component_secret = "{SECRET}"
    component_conflict_resolve = "kick_old"
Component "{REFUSING}"
    component_secret = "{SECRET}"
"""
EJABBERD_LISTENERS = "".join(
    f'  - {{port: {PORTS[domains[0]]}, ip: "{EJABBERD.address}", module: ejabberd_service, '
    f'hosts: {json.dumps({domain: {"password": SECRET} for domain in domains})}}}\n'
    for domains in ([SINGLE], SHARED, PRIVILEGED))
# With this module, current ejabberd drops the iqs of the other bots. `differential` tests its privileges.
PRIVILEGES = "" if IS_CURRENT else f'mod_privilege: {{roster: {{both: "{PRIVILEGED[0]}"}}}}'
EJABBERD_MODULES = f"""
  mod_muc: {{hosts: ["rooms.ejabberd.example"]}}
  mod_delegation: {{namespaces: {json.dumps({f"urn:example:{it}": {"access": it} for it in DELEGATED})}}}
  {PRIVILEGES}
access_rules: {json.dumps({it: {"allow": {"server": it}} for it in DELEGATED})}
"""


def server_of(domain):
    return PROSODY if domain.endswith(PROSODY.domain) else EJABBERD


def start_node(cluster, name):
    address = NODES[name]
    uplinks = "".join(
        f'[[uplink]]\nserver = "{server_of(domain).address}:{port}"\ndomains = ["{domain}"]\n'
        f'password = "{SECRET}"\n' for domain, port in PORTS.items())
    cluster.start_node(name, cluster.write(f"failover-{name}.toml", f"""
node = {{name = "{name}", data_dir = "failover-{name}"}}
api = {{listen = "{address}:7381"}}
listen.component = [{{port = {NODE_PORT}, ip_address = "{address}", password = "{SECRET}"}}]
[cluster]
name = "failover"
listen = "{address}:7371"
members = {json.dumps([f"{member}={at}:7371" for member, at in NODES.items()])}
{uplinks}"""))


async def find_holders(cluster):
    """Waits until all nodes are up and all uplinks are open. Returns the node of each domain."""
    async def check():
        for node in NODES:
            await cluster.query("switchyard components --linearizable", node)
        holders = await cluster.uplinks("sy1")
        expect(set(holders), set(PORTS))
        return holders
    return await eventually(check)


class Bot(Delegate):
    """Echoes its room to one user. It does not rejoin after a handover without a gap, so a kick silences it."""

    def __init__(self, domain, user):
        super().__init__(domain, 1)
        self.jid, self.user, self.resets = f"bot@{domain}/home", user, 0
        self.roster_requests = []
        self.room = f"{domain.partition('.')[0]}@rooms.{user.domain}"

    def join(self, occupant, nick):
        occupant.post("presence", f"{self.room}/{nick}",
                      "<x xmlns='http://jabber.org/protocol/muc'><history maxstanzas='0'/></x>")

    def take(self, stanza):
        super().take(stanza)
        if stanza.get("type") == "groupchat" and body(stanza):
            self.post("message", self.user.jid, id=f"echo-{stanza.get('id')}")

    async def stay_connected(self):
        must_join = True
        for address in itertools.cycle(NODES.values()):
            with contextlib.suppress(OSError):
                await self.connect((address, NODE_PORT), SECRET)
                if must_join:
                    self.join(self, "bot")
                await self.task
                self.writer.close()
                self.resets += "reset" in self.ended
                must_join = self.domain in WITH_GAP or "system-shutdown" not in self.ended
            await asyncio.sleep(0.01)

    def say(self):
        return self.user.post("message", self.room, "<body>hello</body>", type="groupchat")

    def has_echoed(self, identifier):
        return f"echo-{identifier}" in self.user.by_id

    async def chatter(self, sent, direct):
        while True:
            sent.append(self.say())
            direct.append(self.user.post("message", self.jid, "<body>hello</body>", type="chat"))
            await asyncio.sleep(MESSAGE_INTERVAL)

    async def responds(self):
        sent, deadline = [], time.monotonic() + PATIENCE
        while not any(map(self.has_echoed, sent)):
            assert time.monotonic() < deadline, f"{self.jid} does not respond"
            sent.append(self.say())
            await asyncio.sleep(MESSAGE_INTERVAL)

    async def is_delegate(self):
        reply = await self.user.request(self.user.domain, element("query", xmlns=f"urn:example:{self.domain}"))
        expect((self.domain, condition(reply)), (self.domain, None))
        account, feature = self.user.jid.partition("/")[0], f"urn:example:{self.domain}#{self.version}"
        for entity in (self.user.domain, account):
            info = await self.user.request(entity, element("query", xmlns=INFO))
            assert feature in {it.get("var") for it in info.findall(".//{*}feature")}, f"{entity} lacks {feature}"

    async def is_privileged(self):
        request = self.post("iq", self.user.jid.partition("/")[0], "<query xmlns='jabber:iq:roster'/>", type="get")
        self.roster_requests.append(request)
        replies = [it for request in self.roster_requests for it in self.by_id.get(request, [])]
        assert any(it.get("type") == "result" for it in replies), f"{self.domain} cannot read the roster"
        self.roster_requests.clear()


async def settle(cluster, bots):
    holders = await find_holders(cluster)
    await asyncio.gather(*(bot.responds() for bot in bots.values()))
    for domain in DELEGATED:
        await eventually(bots[domain].is_delegate)
    if PRIVILEGES:
        await eventually(bots[PRIVILEGED[0]].is_privileged)
    return holders


async def restart(cluster, bots, times):
    """Restarts nodes until each uplink has moved so many times."""
    holders, moves = await settle(cluster, bots), collections.Counter()
    sent, direct = ({domain: [] for domain in bots} for _ in range(2))
    for bot in bots.values():
        bot.resets, bot.received, bot.user.received = 0, [], []
    chatter = [asyncio.create_task(bot.chatter(sent[domain], direct[domain])) for domain, bot in bots.items()]
    while waiting := [domain for domain in bots if moves[domain] < times]:
        node = holders[min(waiting, key=lambda domain: moves[domain])]
        moves.update(domain for domain in bots if holders[domain] == node)
        await cluster.stop(cluster.nodes[node], seconds=20)
        start_node(cluster, node)
        holders = await settle(cluster, bots)
    for task in chatter:
        task.cancel()
    await settle(cluster, bots)
    faults = {}
    for domain, bot in bots.items():
        received = bot.received + bot.user.received
        bounces = sum(kind(it) == "message" and it.get("type") == "error" for it in received)
        kicks = sum(it.get("type") == "unavailable" for it in bot.user.received)
        lost = sum(not bot.has_echoed(it) for it in sent[domain])
        missing = [it for it in direct[domain] if it not in bot.by_id]
        vanished = sum(it not in bot.user.by_id for it in missing)
        print(f"{domain}: {moves[domain]} moves, {kicks} kicks, {bot.resets} resets, "
              f"{lost} of {len(sent[domain])} room messages missed; of {len(direct[domain])} direct messages, "
              f"{len(missing) - vanished} bounced and {vanished} lost")
        faults[domain] = bounces + kicks + bot.resets + lost + len(missing)
    # In a gap, both servers discard a stanza that they route to a connection at the moment it closes.
    expect([domain for domain in bots if faults[domain] and domain not in WITH_GAP], [])


async def change_features(cluster, bots, domain):
    bot = bots[domain]
    bot.version, bot.resets = bot.version + 1, 0
    bot.send("</stream:stream>")
    await settle(cluster, bots)
    expect(bot.resets, 0)


async def kill(cluster, bots, domain):
    node = (await settle(cluster, bots))[domain]
    role = "leader" if (await cluster.query("switchyard cluster status", node))["leader"] == node else "follower"

    def opened():
        lines = (line for it in cluster.nodes.values() for line in it.log.read_text().splitlines())
        return sum("Uplink is open" in line and domain in line for line in lines)

    before, killed_at = opened(), time.monotonic()
    cluster.nodes[node].process.kill()
    while opened() == before:
        await asyncio.sleep(0.02)
    print(f"{domain}: open {time.monotonic() - killed_at:.2f} s after its node, a {role}, was killed")
    start_node(cluster, node)
    await settle(cluster, bots)


async def freeze(cluster, bots, domain):
    """ejabberd revokes the grants when the frozen node's watchdog ends its connection (contract U9)."""
    frozen = (await settle(cluster, bots))[domain]
    others = [name for name in NODES if name != frozen]

    def count(words):
        lines = (line for name in others for line in cluster.nodes[name].log.read_text().splitlines())
        return sum(words in line and f"domain={domain}" in line for line in lines)

    async def logged(words, before):
        while count(words) == before:
            await asyncio.sleep(0.2)

    restorations = count("restore the grants")
    cluster.nodes[frozen].process.send_signal(signal.SIGSTOP)
    await logged("restore the grants", restorations)
    cluster.nodes[frozen].process.kill()
    start_node(cluster, frozen)
    await settle(cluster, bots)


async def run(cluster, report, restarts):
    for node in NODES:
        start_node(cluster, node)
    await find_holders(cluster)
    bots = {domain: Bot(domain, await server_of(domain).client()) for domain in PORTS}
    for bot in bots.values():
        bot.join(bot.user, "user")
        await bot.user.expect("its own presence", lambda stanza: kind(stanza) == "presence")
    tasks = [asyncio.create_task(bot.stay_connected()) for bot in bots.values()]
    await report.check("failover", f"{restarts} restarts keep bots in rooms and delegated; kick_old hides them",
                       restart(cluster, bots, restarts), 3 * PATIENCE * restarts)
    for domain in [SINGLE] * restarts:
        if report.failed:
            break
        await report.check(domain, "changed features cause no reset", change_features(cluster, bots, domain),
                           3 * PATIENCE)
    for domain in (KICK_OLD, SINGLE) * max(1, restarts // 4):
        if report.failed:
            break
        await report.check(domain, "the bot rejoins after a kill", kill(cluster, bots, domain), 3 * PATIENCE)
    # It takes about a minute, so only longer runs include it.
    if restarts > 2 and not report.failed:
        await report.check(PRIVILEGED[0], "the grants return after a node has frozen",
                           freeze(cluster, bots, PRIVILEGED[0]), 240)
    for task in tasks:
        task.cancel()
