"""Two copies of slidge on one database, with three users in a group. slidge exits if its stream ends."""

import asyncio
import pathlib
import shlex
import sys

from comparison.rooms import join
from driver.endpoints import eventually
from driver.occupants import Occupant
from driver.report import expect

from . import connectors
from .conversation import Conversation
from .copies import Copies
from .deployment import HOST, SECRET, ZONES

NETWORK = pathlib.Path(__file__).with_name("legacy_network.py")
REGISTRATION = "<query xmlns='jabber:iq:register'><username>someone</username></query>"
CONNECTORS = (connectors.systemd, connectors.sidecar)


class Groups(Copies):
    def __init__(self, deployment, route):
        super().__init__(deployment, route, f"groups.{ZONES[route]}")
        self.room, self.occupants = f"everyone@{self.domain}", []

    def setup(self):
        return [
            ("users register with slidge and chat in a group", self.enter),
            ("the second connector does not start its slidge", self.add_standby),
        ]

    def conversations(self):
        return [Conversation(self.ledger, self.occupants, 0.5)]

    def start(self, copy):
        line = CONNECTORS[copy]()
        address, port = connectors.address(self.deployment, line)
        slidge = shlex.join([
            sys.executable, "-P", str(NETWORK), "--server", address, "--port", str(port), "--jid", self.domain,
            "--secret", SECRET, "--home-dir", "slidge", "--user-jid-validator", f".*@{HOST}",
            # Otherwise slidge queries every component of the host at start, and the bot never responds.
            "--upload-service", f"upload.{HOST}"])
        return connectors.spawn(self.deployment, f"{self.domain}-{copy}", f"{line} --domain {self.domain} -- {slidge}")

    async def enter(self):
        async def joined():
            assert await join(user, self.room, "guest"), f"{user.jid} cannot join"

        await self.add(0, "active")
        while "Slidge has successfully started" not in self.connectors[0].log.read_text():
            assert len(self.pids(0)) <= 1, "slidge has exited"
            await asyncio.sleep(0.2)
        users = await self.deployment.users(3)
        for user in users:
            result = await user.expect_id("its registration", user.post("iq", self.domain, REGISTRATION, type="set"))
            expect(result.get("type"), "result")
            await eventually(joined)
        self.occupants = [Occupant(self.ledger, user, self.room) for user in users]
        await self.chat()
