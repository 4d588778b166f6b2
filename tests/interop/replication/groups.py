"""One slidge, which exits if its stream ends, behind the command line of the systemd unit."""

import asyncio
import pathlib
import sys

from comparison.endpoints import eventually
from comparison.rooms import join
from driver.report import expect

from . import connectors
from .conversation import Conversation, Occupant
from .deployment import HOST, SECRET, ZONES

NETWORK = pathlib.Path(__file__).with_name("legacy_network.py")
REGISTRATION = "<query xmlns='jabber:iq:register'><username>someone</username></query>"


class Groups:
    def __init__(self, deployment, route):
        self.deployment, self.route, self.domain = deployment, route, f"groups.{ZONES[route]}"
        self.room, self.occupants = f"everyone@{self.domain}", []

    def setup(self):
        return [("users register with slidge and chat in a group", self.enter)]

    def component_failures(self):
        return []

    def conversations(self):
        return [Conversation(self.occupants, 0.5)]

    async def enter(self):
        address, port = connectors.start(self.deployment, self.domain, connectors.systemd())
        slidge = self.deployment.spawn(
            self.domain, sys.executable, "-P", NETWORK, "--server", address, "--port", port, "--jid", self.domain,
            "--secret", SECRET, "--home-dir", "slidge", "--user-jid-validator", f".*@{HOST}",
            # Otherwise slidge queries every component of the host at start, and the bot never responds.
            "--upload-service", f"upload.{HOST}")

        async def joined():
            assert await join(user, self.room, "guest"), f"{user.jid} cannot join"

        while "Slidge has successfully started" not in slidge.log.read_text():
            expect(slidge.process.poll(), None)
            await asyncio.sleep(0.2)
        users = await self.deployment.users(3)
        for user in users:
            result = await user.expect_id("its registration", user.post("iq", self.domain, REGISTRATION, type="set"))
            expect(result.get("type"), "result")
            await eventually(joined)
        self.occupants = [Occupant(user, self.room) for user in users]
        [conversation] = self.conversations()
        await conversation.finish(lossless=True)
