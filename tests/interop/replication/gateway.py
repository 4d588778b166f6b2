"""Two copies of biboumi under `standby`. Nothing restarts a copy during a failover."""

from comparison.endpoints import IDS, body
from comparison.rooms import join, say
from driver import irc, page
from driver.report import expect

from .deployment import GATEWAY, GUIDE, NODES, SECRET, ZONES

# The second copy bypasses HAProxy, so that the test knows which node to kill.
FAILING_NODE = "node3"


class Gateway:
    def __init__(self, deployment, route):
        self.deployment, self.route, self.domain = deployment, route, f"irc.{ZONES[route]}"
        self.room = f"{irc.CHANNEL}%{deployment.ircd.address}@{self.domain}"
        self.witness = irc.User(f"witness-{route}")
        self.users, self.first, self.standby = [], None, None

    def steps(self):
        return [
            ("joined users keep chatting when a second biboumi connects", self.add_standby),
            ("the standby takes over from a killed biboumi", self.fail_over),
            ("the returning biboumi does not take traffic back", self.restart),
        ]

    def start(self, copy, address="127.0.0.1"):
        name = f"{self.domain}-{copy}"
        text = page.changed(
            page.sample(GATEWAY, "ini", GUIDE),
            {"irc.chat.example": self.domain, "SECRET": SECRET, "127.0.0.1": address})
        text += f"db_name={self.deployment.directory / name}.sqlite\nidentd_port=0\nlog_level=1\n"
        return self.deployment.spawn(name, "/usr/bin/biboumi", self.deployment.write(f"{name}.cfg", text))

    async def enter(self):
        for user in self.users:
            # The IRC server may not have released the previous nickname yet.
            assert await join(user, self.room, next(IDS)), f"{user.jid} cannot join"

    async def chat(self):
        for user in self.users:
            text = next(IDS)
            await say(user, self.room, text, [user])
            await self.witness.expect(f" PRIVMSG {irc.CHANNEL} :{text}$")
        reply = next(IDS)
        self.witness.send(f"PRIVMSG {irc.CHANNEL} :{reply}")
        for user in self.users:
            await user.expect("the reply from IRC", lambda stanza: body(stanza) == reply)

    async def add_standby(self):
        await self.witness.join(self.deployment.ircd)
        self.users = await self.deployment.users(3)
        self.first = self.start("first")
        [oldest] = await self.deployment.instances(self.domain, "active")
        await self.enter()
        self.start("second", NODES[FAILING_NODE])
        active, self.standby = await self.deployment.instances(self.domain, "active", "standby")
        expect(active, oldest)
        await self.chat()

    async def fail_over(self):
        self.first.process.kill()
        expect(await self.deployment.instances(self.domain, "active"), [self.standby])
        await self.enter()
        await self.chat()

    async def restart(self):
        self.start("first")
        active, _ = await self.deployment.instances(self.domain, "active", "standby")
        expect(active, self.standby)
        await self.chat()

    async def survive_node(self):
        await self.deployment.instances(self.domain, "active")
        await self.deployment.uplinks_open()
        await self.enter()
        await self.chat()
