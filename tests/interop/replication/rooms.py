"""Two copies of jabber-muc under `recipient`, each behind a connector."""

from comparison.deployment import connected
from comparison.rooms import codes, join, say
from driver.endpoints import Client, body, condition, eventually
from driver.ledger import Ledger
from driver.occupants import Occupant
from driver.report import expect

from . import connectors
from .conversation import Conversation
from .deployment import NODES, OBSERVERS, SECRET, ZONES

PORT = 8888
# Each copy is named after the node on which it starts.
COPIES = ("node1", "node2")
# The join notice names the copy. Only occupants that join without the MUC element receive it.
CONFIG = """<jcr>
  <name>{domain}</name><host>{domain}</host><ip>{address}</ip><port>{port}</port><secret>{secret}</secret>
  <spool>{home}</spool><logdir>{home}</logdir><pidfile>{home}/pid</pidfile><logstderr/><loglevel>124</loglevel>
  <conference xmlns="jabber:config:conference">
    <public/><defaults/><history>0</history><vCard><FN>Rooms</FN></vCard>
    <notice><join>joined on {node}</join><leave>left</leave><rename>is now</rename></notice>
  </conference>
</jcr>
"""


async def configure(owner: Client, room: str, **fields: str) -> None:
    """Submits the room's form, which also unlocks a new room."""
    values = "".join(f"<field var='muc#roomconfig_{name}'><value>{it}</value></field>" for name, it in fields.items())
    form = f"<x xmlns='jabber:x:data' type='submit'>{values}</x>"
    form = f"<query xmlns='http://jabber.org/protocol/muc#owner'>{form}</query>"
    expect(condition(await owner.expect_id("the configuration", owner.post("iq", room, form, type="set"))), None)


class Rooms:
    def __init__(self, deployment, route):
        self.deployment, self.route, self.domain = deployment, route, f"rooms.{ZONES[route]}"
        self.copies, self.hosts, self.users, self.observers = {}, {}, [], []

    def setup(self):
        return [("two jabber-muc copies share the rooms and keep each one whole", self.fill)]

    def component_failures(self):
        return [("when one jabber-muc is killed, its occupants are told and meet again on the other", self.kill)]

    def conversations(self):
        """One busy room on each copy."""
        rooms = {host: room for room, host in self.hosts.items()}.values()
        ledger = Ledger()
        return [Conversation(ledger, [Occupant(ledger, user, room) for user in self.users], 0.2) for room in rooms]

    def start(self, node):
        home = self.deployment.directory / f"{self.domain}-{node}"
        home.mkdir()
        address, port = connectors.start(self.deployment, home.name, connectors.rooms(node))
        text = CONFIG.format(domain=self.domain, address=address, port=port, secret=SECRET, home=home, node=node)
        config = self.deployment.write(f"{home.name}.xml", text)
        self.copies[node] = self.deployment.spawn(home.name, "/usr/sbin/mu-conference", "-c", config)

    async def enter(self, room):
        for number, user in enumerate(self.users):
            assert await join(user, room, f"guest{number}"), f"{user.jid} cannot join {room}"

    async def observe(self, room):
        """Joins the observers and returns the name of the copy that hosts the room."""
        hosts = set()
        for observer in self.observers:
            observer.unclaimed.clear()
            observer.post("presence", f"{room}/{observer.domain}")
            notice = await observer.expect(
                "a join notice", lambda it: it.get("from") == room and " joined on " in (body(it) or ""))
            hosts.add(body(notice).split()[-1])
        assert len(hosts) == 1, f"{room} is split over {hosts}"
        return hosts.pop()

    async def talk(self, room, text):
        occupants = self.users + self.observers
        for number, occupant in enumerate(occupants):
            await say(occupant, room, f"{text} {number} in {room}", occupants)

    async def connect_observers(self):
        """The users' stanzas all enter at one node. These occupants make the other nodes choose a copy as well."""
        self.observers = [await connected(OBSERVERS[node, self.route], (NODES[node], PORT), secret=SECRET)
                          for node in COPIES]

    async def leave(self, observer, occupant):
        observer.post("presence", occupant, type="unavailable")
        for user in self.users:
            await user.expect("a departure", lambda it: (it.get("from"), it.get("type")) == (occupant, "unavailable"))

    async def fill(self):
        for node in COPIES:
            self.start(node)
        await self.deployment.instances(self.domain, "active", "active")
        self.users = await self.deployment.users(4)
        await self.connect_observers()
        for room in (f"room{number}@{self.domain}" for number in range(8)):
            await self.enter(room)
            self.hosts[room] = await self.observe(room)
            await self.talk(room, "hello")
        expect(set(self.hosts.values()), set(COPIES))
        # The observers have no connector, so they leave before nodes stop.
        for room in self.hosts:
            for observer in self.observers:
                await self.leave(observer, f"{room}/{observer.domain}")
        for observer in self.observers:
            await observer.close()

    async def kill(self):
        survivor, victim = COPIES
        lost = {room for room, host in self.hosts.items() if host == victim}
        seen = {user: len(user.received) for user in self.users}

        async def told():
            for user, start in seen.items():
                own = [(it.get("from").partition("/")[0], codes(it)) for it in user.received[start:] if codes(it)]
                expect(sorted(own), [(room, ["110", "333"]) for room in sorted(lost)])

        self.deployment.kill(self.copies[victim])
        await eventually(told)
        await self.deployment.instances(self.domain, "active")
        for room in lost:
            await self.enter(room)
        await self.connect_observers()
        for room in self.hosts:
            expect(await self.observe(room), survivor)
            await self.talk(room, "again")
