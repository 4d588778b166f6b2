"""A connector's command. It replies to `SIZE PADDING` with its process id, the length of the padding and SIZE bytes."""

import asyncio
import os

from driver.component import Component
from driver.endpoints import body

from .deployment import SECRET, send

DOMAIN = "gateway.example"


async def main() -> None:
    gateway = Component(DOMAIN)
    await gateway.connect(("127.0.0.1", 5347), SECRET)
    while True:
        request = await gateway.receive(body)
        size, _, padding = body(request).partition(" ")
        send(gateway, request.get("from"), f"{os.getpid()} {len(padding)} {os.urandom(int(size) // 2).hex()}")


if __name__ == "__main__":
    asyncio.run(main())
