"""Two copies of jabber-muc under `recipient`."""

from comparison.deployment import connected
from comparison.endpoints import body
from comparison.rooms import join, say
from driver.report import expect

from .deployment import NODES, SECRET, ZONES

PORT = 8890
COPIES = ("node2", "node3")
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


class Rooms:
    def __init__(self, deployment, route):
        self.deployment, self.route, self.domain = deployment, route, f"rooms.{ZONES[route]}"
        self.copies, self.hosts, self.users, self.observers = {}, {}, [], []

    def steps(self):
        return [
            ("two jabber-muc copies share the rooms and keep each one whole", self.fill),
            ("when one is killed, only its rooms need a rejoin", self.kill),
        ]

    def start(self, node):
        home = self.deployment.directory / f"{self.domain}-{node}"
        home.mkdir()
        text = CONFIG.format(domain=self.domain, address=NODES[node], port=PORT, secret=SECRET, home=home, node=node)
        config = self.deployment.write(f"{home.name}.xml", text)
        self.copies[node] = self.deployment.spawn(home.name, "/usr/sbin/mu-conference", "-c", config)

    async def enter(self, room):
        """Joins all occupants and returns the node of the copy that hosts the room."""
        for number, user in enumerate(self.users):
            assert await join(user, room, f"guest{number}"), f"{user.jid} cannot join {room}"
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

    async def fill(self):
        for node in COPIES:
            self.start(node)
        await self.deployment.instances(self.domain, "active", "active")
        self.users = await self.deployment.users(4)
        # The users' stanzas all enter at one node. These occupants make the copies' own nodes choose as well.
        for node in COPIES:
            self.observers.append(await connected(f"{node}-{self.route}.example", (NODES[node], PORT)))
        for room in (f"room{number}@{self.domain}" for number in range(8)):
            self.hosts[room] = await self.enter(room)
            await self.talk(room, "hello")
        expect(set(self.hosts.values()), set(COPIES))

    async def kill(self):
        survivor, victim = COPIES
        self.copies[victim].process.kill()
        await self.deployment.instances(self.domain, "active")
        for room, host in self.hosts.items():
            if host == victim:
                expect(await self.enter(room), survivor)
            await self.talk(room, "again")
