"""A bot that joins a room of the server at each login, and logs in again whenever its stream ends."""

import asyncio
import contextlib
import ssl

from comparison.rooms import join
from driver.endpoints import IDS, Client, Endpoint, body, eventually
from replication.deployment import HOST

ROOMS = f"rooms.{HOST}"
ROOM = f"lobby@{ROOMS}"
PROSODY_COMPONENT = f'Component "{ROOMS}" "muc"\n    muc_room_locking = false\n'


class RoomBot(Endpoint):
    def __init__(self, domain: str, address: tuple[str, int], secret: str, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(domain)
        self.running = asyncio.create_task(self.run(address, secret, tls))

    async def run(self, address: tuple[str, int], secret: str, tls: ssl.SSLContext | None) -> None:
        while True:
            with contextlib.suppress(OSError):
                await self.connect(address, secret, tls)
                self.post("presence", f"{ROOM}/{self.domain}", "<x xmlns='http://jabber.org/protocol/muc'/>")
                await asyncio.wait({self.task})
            if self.writer:
                self.writer.close()
            await asyncio.sleep(0.25)


async def all_hear(user: Client, bots: list[RoomBot]) -> None:
    """The user enters the room, and writes until every bot has received one of these messages."""
    assert await join(user, ROOM, next(IDS)), "the user cannot join"
    text = next(IDS)

    async def check() -> None:
        user.post("message", ROOM, f"<body>{text}</body>", type="groupchat")
        deaf = [bot.domain for bot in bots if text not in map(body, bot.received)]
        assert not deaf, f"these are not in the room: {deaf}"
    await eventually(check)
