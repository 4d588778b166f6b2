"""Two copies of a gateway under `standby`, each as the command of a connector. The active one fails in three ways."""

import asyncio
import os
import re
import signal
import time
from collections.abc import Awaitable, Callable

from driver import servers
from driver.endpoints import eventually
from driver.ledger import Ledger
from driver.report import PATIENCE, expect

from .conversation import LOSSY, Conversation
from .deployment import LoopbackDeployment

Step = tuple[str, Callable[[], Awaitable[None]]]
# The default `ping_timeout`, after which a suspended copy is replaced.
HANG_SECONDS = 30


class Copies:
    """A subclass starts the connectors and has the users, who join their room once."""

    def __init__(self, deployment: LoopbackDeployment, route: str, domain: str) -> None:
        self.deployment, self.route, self.domain = deployment, route, domain
        self.connectors: dict[int, servers.Program] = {}
        self.active = 0
        self.ledger = Ledger()

    def start(self, copy: int) -> servers.Program:
        raise NotImplementedError

    def conversations(self) -> list[Conversation]:
        raise NotImplementedError

    def component_failures(self) -> list[Step]:
        return [
            ("users stay in their room when the active copy is killed", lambda: self.fail_over(self.kill)),
            ("users stay in their room when it is suspended", lambda: self.fail_over(self.suspend)),
            ("users stay in their room when it is drained for a deploy", lambda: self.fail_over(self.deploy)),
        ]

    def pids(self, copy: int) -> list[int]:
        """The processes that the connectors of a copy have started."""
        return [int(pid) for pid in re.findall(r"Command started .*pid=(\d+)", self.connectors[copy].log.read_text())]

    async def add(self, copy: int, *roles: str) -> list[str]:
        self.connectors[copy] = self.start(copy)
        return await self.deployment.instances(self.domain, *roles)

    async def chat(self) -> None:
        [conversation] = self.conversations()
        await conversation.finish()

    async def add_standby(self) -> None:
        [oldest] = await self.deployment.instances(self.domain, "active")
        expect((await self.add(1, "active", "standby"))[0], oldest)
        await self.chat()
        expect(self.pids(1), [])

    async def kill(self, copy: int) -> None:
        os.kill(self.pids(copy)[-1], signal.SIGKILL)

    async def suspend(self, copy: int) -> None:
        os.kill(self.pids(copy)[-1], signal.SIGSTOP)

    async def deploy(self, copy: int) -> None:
        expect(await self.deployment.stop(self.connectors[copy]), [0])
        self.connectors[copy] = self.start(copy)

    async def fail_over(self, event: Callable[[int], Awaitable[None]]) -> None:
        old, new = self.active, 1 - self.active
        _, standby = await self.deployment.instances(self.domain, "active", "standby")
        old_pids, runs = self.pids(old), len(self.pids(new))
        [conversation] = self.conversations()
        await conversation.flows()

        async def started() -> None:
            expect(len(self.pids(new)), runs + 1)

        began, happening = time.monotonic(), asyncio.create_task(event(old))
        await eventually(started, HANG_SECONDS + PATIENCE)
        start = time.monotonic() - began
        assert not os.path.exists(f"/proc/{old_pids[-1]}"), "two copies run at once"
        await conversation.flows()
        print(f"   {self.domain}: the standby started after {start:.1f} s, "
              f"and everyone was heard after {time.monotonic() - began:.1f} s", flush=True)
        await happening
        # This also finds repeated messages, and occupants who have left.
        await conversation.finish(LOSSY)
        self.active = new
        expect((await self.deployment.instances(self.domain, "active", "standby"))[0], standby)
        await self.chat()
        expect(self.pids(old), old_pids)
