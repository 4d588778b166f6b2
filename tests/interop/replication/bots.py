"""Three instances of a bot under `sender`, one on each node."""

import asyncio

from comparison.deployment import connected
from driver import page
from driver.endpoints import Endpoint, body, kind
from driver.report import expect

from .deployment import GUIDE, HOST, NODES, SECRET, ZONES

PORT = 8888
PING = "<ping xmlns='urn:xmpp:ping'/>"


class Bot(Endpoint):
    """Replies to each message with the address of its node."""

    def take(self, stanza):
        super().take(stanza)
        if kind(stanza) == "message" and stanza.get("type") == "chat":
            self.post("message", stanza.get("from"), f"<body>{self.address[0]}</body>", id=stanza.get("id"))


class Bots:
    def __init__(self, deployment, route):
        self.deployment, self.route, self.domain = deployment, route, f"bot.{ZONES[route]}"
        self.bots, self.users, self.shares = {}, [], []

    def setup(self):
        return [
            ("three instances split the users, and each user stays with one", self.split),
            ("each instance gets its own result for the same iq id", self.ping),
            ("a drain moves only that instance's users and waits for its iq response", self.drain),
            ("a replacement inherits the drained instance's users", self.replace),
        ]

    async def connect(self, node):
        self.bots[node] = await connected(self.domain, (NODES[node], PORT), Bot, SECRET)

    async def served_by(self, localpart="bot"):
        """For each user, the address of the node whose instance replies."""
        async def ask(user):
            sent = user.post("message", f"{localpart}@{self.domain}", "<body>hello</body>", type="chat")
            reply = await user.expect_id("the bot's reply", sent)
            expect(reply.get("type"), None)
            return body(reply)
        return await asyncio.gather(*map(ask, self.users))

    async def split(self):
        for node in NODES:
            await self.connect(node)
        await self.deployment.instances(self.domain, "active", "active", "active")
        self.users = await self.deployment.users()
        self.shares = await self.served_by()
        expect(set(self.shares), set(NODES.values()))
        expect(await self.served_by("other"), self.shares)

    async def ping(self):
        for node, bot in self.bots.items():
            bot.post("iq", HOST, PING, type="get", id="same", sender=f"bot@{self.domain}/{node}")
        for node, bot in self.bots.items():
            result = await bot.expect_id("its ping result", "same")
            expect((result.get("type"), result.get("to")), ("result", f"bot@{self.domain}/{node}"))

    async def drain(self):
        bot, user = self.bots["node2"], self.users[0]
        sent = bot.post("iq", user.jid, PING, type="get")
        request = await user.expect("the bot's ping", lambda stanza: stanza.get("type") == "get")
        _, instance, _ = await self.deployment.instances(self.domain, "active", "active", "active")
        command = page.changed(
            page.sample("Rolling deploys", "sh", GUIDE), {"bot.chat.example": self.domain, "node2/7": instance})
        drain = asyncio.create_task(self.deployment.query(f"{command.strip()} --seconds 100"))
        await self.deployment.instances(self.domain, "active", "active", "draining")
        moved = [now != before for now, before in zip(await self.served_by(), self.shares)]
        expect(moved, [before == NODES["node2"] for before in self.shares])

        # Without the outstanding request, the drain would end after two seconds.
        await asyncio.wait([bot.task], timeout=4)
        expect(bot.ended, None)
        user.post("iq", bot.jid, type="result", id=request.get("id"))
        expect((await bot.expect_id("the late result", sent)).get("type"), "result")
        outcome = await drain
        expect((outcome["remaining"], outcome["timed_out"]), (2, False))
        await bot.task
        assert "policy-violation" in bot.ended, bot.ended

    async def replace(self):
        await self.connect("node2")
        await self.deployment.instances(self.domain, "active", "active", "active")
        expect(await self.served_by(), self.shares)
