"""Two copies of biboumi under `standby`, each behind a connector. Nothing restarts a copy during a failover."""

import re

from comparison.endpoints import IDS, body
from comparison.rooms import join
from driver import irc, page, servers
from driver.report import expect

from . import connectors
from .conversation import Conversation, IrcUser, Occupant
from .deployment import GATEWAY, GUIDE, SECRET, ZONES

# The connectors of the first and the second copy.
CONNECTORS = {"uplink": (connectors.gateway, connectors.sidecar), "s2s": (connectors.tls, connectors.introduction)}
# As Debian's unit runs it, but with a private state directory.
BIBOUMI = """mount --bind "$0" /var/lib/biboumi && cd / &&
exec setpriv --reuid _biboumi --regid _biboumi --clear-groups env -i /usr/bin/biboumi "$1"
"""


class Gateway:
    def __init__(self, deployment, route):
        self.deployment, self.route, self.domain = deployment, route, f"irc.{ZONES[route]}"
        self.ircd = deployment.ircds[route]
        self.room = f"{irc.CHANNEL}%{self.ircd.address}@{self.domain}"
        self.witness = IrcUser("witness")
        self.shares_database = route == "s2s"
        self.users, self.occupants, self.addresses, self.copies, self.standby = [], [], [], {}, None

    def setup(self):
        return [("joined users keep chatting when a second biboumi connects", self.add_standby)]

    def component_failures(self):
        return [
            ("the standby takes over from a killed biboumi", self.fail_over),
            ("the returning biboumi does not take traffic back", self.restart),
        ]

    def conversations(self):
        # biboumi sends each user's messages to IRC at one per second, after a burst of ten.
        return [Conversation([*self.occupants, self.witness], 0.1)]

    def start(self, copy):
        name = f"{self.domain}-{copy}"
        text = page.changed(
            page.sample(GATEWAY, "ini", GUIDE),
            {"irc.chat.example": self.domain, "SECRET": SECRET, "127.0.0.1": self.addresses[copy]})
        if self.shares_database:
            text = re.sub("db_name=.*\n", page.sample("State when traffic moves", "ini", GUIDE), text)
        state = self.deployment.directory / name
        if not state.exists():
            servers.run("cp", "--archive", "--attributes-only", "/var/lib/biboumi", state)
        config = self.deployment.write(f"{name}.cfg", text)
        self.copies[copy] = self.deployment.spawn(name, "unshare", "--mount", "sh", "-c", BIBOUMI, state, config)

    async def enter(self):
        for user in self.users:
            # The IRC server may not have released the previous nickname yet.
            assert await join(user, self.room, next(IDS)), f"{user.jid} cannot join"
        self.occupants = [Occupant(user, self.room) for user in self.users]

    async def chat(self):
        [conversation] = self.conversations()
        await conversation.finish(lossless=True)

    async def add_standby(self):
        await self.witness.join(self.ircd)
        self.users = await self.deployment.users(3)
        for copy, line in enumerate(CONNECTORS[self.route]):
            self.addresses.append(connectors.start(self.deployment, f"{self.domain}-{copy}", line())[0])
        self.start(0)
        [oldest] = await self.deployment.instances(self.domain, "active")
        await self.enter()
        self.start(1)
        active, self.standby = await self.deployment.instances(self.domain, "active", "standby")
        expect(active, oldest)
        await self.chat()

    async def fail_over(self):
        self.deployment.kill(self.copies[0])
        expect(await self.deployment.instances(self.domain, "active"), [self.standby])
        user, earlier = self.users[0], set(self.occupants[0].heard)
        user.unclaimed.clear()
        start = len(user.received)
        await self.enter()
        # The subject follows the history.
        await user.until(lambda: any(it.find("{*}subject") is not None for it in user.received[start:]))
        history = earlier.intersection(map(body, user.received[start:]))
        expect(bool(history), self.shares_database)
        self.occupants = [Occupant(user, self.room) for user in self.users]
        await self.chat()

    async def restart(self):
        self.start(0)
        active, _ = await self.deployment.instances(self.domain, "active", "standby")
        expect(active, self.standby)
        await self.chat()
