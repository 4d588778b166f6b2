"""One run of one scenario: its deployment, its users, and the checks that scenarios share."""

import datetime
import pathlib
import time
from collections.abc import Awaitable, Callable

from driver.report import Report, expect

from .chat import Chat
from .deployment import Deployment

Scenario = Callable[["Trial"], Awaitable[None]]


async def within(limit: float, since: float, step: Awaitable[object]) -> str:
    """Lets a step finish even if it is late, to report how long it took."""
    await step
    seconds = time.monotonic() - since
    assert seconds <= limit, f"it took {seconds:.1f} s"
    return f"{seconds:.1f} s"


class Trial:
    def __init__(self, name: str, directory: pathlib.Path, binary: str) -> None:
        self.name, self.report = name, Report()
        self.deployment = Deployment(directory, binary)
        self.chat = Chat(self.deployment)

    async def run(self, scenario: Scenario) -> None:
        await scenario(self)
        await self.check("no connector has exited", self.connectors_run())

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
        await self.deployment.install(nodes)
        await self.deployment.start_server()
        self.deployment.launch_nodes(self.deployment.node_names)
        await self.chat.open_channels()
        await self.deployment.nodes_ready()
        await self.deployment.start_gateways()
        await self.chat.enter()
        await self.chat.talk()
        self.chat.sent.clear()

    async def same_gateway(self, before: dict[str, list[int]]) -> None:
        expect(self.deployment.biboumis(), before)

    async def check_no_harm(self, may_bounce: bool = True) -> None:
        outcome = "arrived or bounced" if may_bounce else "arrived"
        await self.check(f"every message of a user has {outcome}", self.chat.account(may_bounce))
        await self.check("nobody has been shown as leaving", self.chat.nobody_left())
