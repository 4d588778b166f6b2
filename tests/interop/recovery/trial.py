"""One run of one scenario: its deployment, its users, and the checks that scenarios share."""

import asyncio
import datetime
import pathlib
import signal
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

from driver.endpoints import eventually
from driver.report import Report, expect

from .chat import Chat
from .deployment import DOMAIN, GuideDeployment
from .silence import LIMIT
from .verdict import Monitor

Scenario = Callable[["Trial"], Awaitable[None]]
Variant = TypeVar("Variant", bound=GuideDeployment)


async def within(limit: float, since: float, step: Awaitable[object]) -> str:
    """Lets a step finish even if it is late, to report how long it took."""
    await step
    seconds = time.monotonic() - since
    assert seconds <= limit, f"it took {seconds:.1f} s"
    return f"{seconds:.1f} s"


class Trial:
    def __init__(self, name: str, directory: pathlib.Path, binary: str) -> None:
        self.name, self.report = name, Report()
        self.deployment = GuideDeployment(directory, binary)
        self.chat = Chat(self.deployment)

    async def run(self, scenario: Scenario) -> None:
        self.monitor = Monitor(self.deployment, self.chat.traffic)
        try:
            await scenario(self)
            await self.check("no connector has exited", self.connectors_run())
            await self.check("the domain replies, and every node says so", self.monitor.sees_service())
        finally:
            await self.check(f"no node said ok after {LIMIT:.0f} s without a reply", self.monitor.judge())
            for node in self.deployment.live_nodes()[:1]:
                self.deployment.write("events.log", await self.deployment.output(node, "switchyard", "events"))

    def use(self, variant: type[Variant]) -> Variant:
        """Replaces the deployment, before it is installed."""
        deployment = variant(self.deployment.directory, self.deployment.binary)
        self.deployment = self.chat.deployment = self.monitor.deployment = deployment
        return deployment

    async def connectors_run(self) -> None:
        expect([name for name, it in self.deployment.connectors.items() if it.process.poll() is not None], [])

    def note(self, event: str) -> float:
        """Prints an event with the time as the logs have it. Returns the monotonic time."""
        print(f"   {self.name}: {datetime.datetime.now(datetime.UTC):%T.%f}"[:-3], event, flush=True)
        return time.monotonic()

    async def check(self, what: str, step: Awaitable[str | None]) -> bool:
        """Reports a step, with the measurement that it returns."""
        try:
            measured = await step
        except (AssertionError, ConnectionError) as error:
            self.report.fail(self.name, what, error)
            return False
        self.report.ok(self.name, f"{what} ({measured})" if measured else what)
        return True

    async def start_nodes(self, count: int = 3) -> None:
        await self.deployment.install(count)
        self.deployment.launch_nodes(self.deployment.node_names)
        await self.chat.open_channels()
        await self.deployment.nodes_ready()

    async def start(self, nodes: int = 3) -> None:
        """Follows the guide to its end, where users chat through the biboumi of gateway1."""
        await self.start_cluster(nodes)
        await self.start_chat()

    async def start_cluster(self, nodes: int = 3) -> None:
        await self.deployment.install(nodes)
        await self.deployment.start_server()
        self.deployment.launch_nodes(self.deployment.node_names)
        await self.chat.open_channels()
        await self.deployment.nodes_ready()

    async def start_chat(self) -> None:
        await self.deployment.start_gateways()
        await self.chat.enter()
        await self.chat.talk()
        self.chat.sent.clear()

    async def same_gateway(self, before: dict[str, list[int]]) -> None:
        expect(self.deployment.biboumis(), before)

    async def all_is_well(self) -> None:
        async def check() -> None:
            for node in self.deployment.node_names:
                status = await self.deployment.status(node)
                states = [it["state"] for it in status.get("domains", []) if it["domain"] == DOMAIN]
                assert states == ["ok"] and not status["problems"], f"{node} says {status}"
        await self.deployment.nodes_ready()
        await eventually(check)
        await self.chat.talk()

    async def check_service(self, seconds: int, is_lossless: bool = True) -> None:
        """Users write a message a second. A broken connection may lose a room's messages to them (contract C6)."""
        began = time.monotonic()
        from_irc = await self.chat.write_for(seconds, seconds)

        async def served() -> str:
            await self.chat.talk()
            pause = max(it.longest_silence(began) for it in (self.monitor.queries, self.chat.traffic))
            assert pause < LIMIT, f"they had no reply for {pause:.0f} s"
            return f"longest pause {pause:.0f} s"
        await self.check("users are served", served())
        if is_lossless:
            await self.check("they have read all that was said on IRC", self.chat.all_read(from_irc))

    def excuse_gap(self, seconds: float) -> None:
        """Forgets the messages of the first seconds of `check_service`, which the server wrote to a dead connection."""
        del self.chat.sent[:round(seconds) + 1]

    async def check_takeover(self) -> None:
        async def has_standby() -> None:
            rows = await asyncio.gather(*map(self.deployment.domain_status, self.deployment.node_names))
            assert sum(bool(it.get("active") and it.get("standbys")) for it in rows) > len(rows) / 2, rows
            assert self.deployment.biboumis(), "no biboumi runs"

        async def take_over() -> str:
            await eventually(has_standby)
            killed = self.note("biboumi is killed")
            self.deployment.signal_biboumi(signal.SIGKILL)
            return await within(30, killed, self.chat.talk())
        await self.check("users talk after a takeover without rejoining", take_over())

    async def check_no_harm(self, may_bounce: bool = True) -> None:
        outcome = "arrived or bounced" if may_bounce else "arrived"
        await self.check(f"every message of a user has {outcome}", self.chat.account(may_bounce))
        await self.check("nobody has been shown as leaving", self.chat.nobody_left())
