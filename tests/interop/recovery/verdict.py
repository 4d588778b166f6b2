"""Compares what each node says about the domain with the replies that users get."""

import asyncio
import contextlib
import datetime
import math
import time
import xml.etree.ElementTree as ET

from driver.biboumi import INFO
from driver.endpoints import Client, condition, eventually
from replication.deployment import HOST

from .deployment import DOMAIN, NODES, OBSERVER, PROSODY, QUERY_SECONDS, GuideDeployment
from .silence import LIMIT, RECOVERY, Sample, Traffic

# Seconds between the samples of a node: while users get replies, and once they have had none for too long.
SLOW_PAUSE, FAST_PAUSE = 15, 3


class Observer(Client):
    """A user who is in no room, and queries the component itself."""

    def __init__(self, traffic: Traffic) -> None:
        super().__init__(HOST)
        self.traffic = traffic

    def take(self, stanza: ET.Element) -> None:
        if stanza.get("from") != DOMAIN:
            super().take(stanza)
        # The quickstart's bot has no service discovery.
        elif condition(stanza) in (None, "feature-not-implemented"):
            self.traffic.reply()


class Monitor:
    def __init__(self, deployment: GuideDeployment, in_rooms: Traffic) -> None:
        self.deployment, self.in_rooms, self.queries = deployment, in_rooms, Traffic()
        self.samples: list[Sample] = []
        # When each node was seen running.
        self.running: dict[str, list[float]] = {name: [] for name in NODES}
        self.is_over = False
        self.tasks = [asyncio.create_task(it) for it in (self.query(), *map(self.watch, NODES))]

    async def query(self) -> None:
        """A user who cannot log in has no reply either."""
        observer = None
        while not self.is_over:
            await asyncio.sleep(1)
            if not self.deployment.nodes:
                continue
            for name in self.deployment.live_nodes():
                self.running[name].append(time.monotonic())
            if observer is None or observer.ended:
                observer = await self.log_in()
            self.queries.request(time.monotonic())
            if observer:
                observer.post("iq", DOMAIN, f"<query xmlns='{INFO}'/>", type="get")

    async def log_in(self) -> Observer | None:
        with contextlib.suppress(OSError, AssertionError):
            observer = Observer(self.queries)
            await observer.log_in(PROSODY, OBSERVER)
            return observer
        return None

    async def watch(self, node: str) -> None:
        sampled = -math.inf
        while not self.is_over:
            await asyncio.sleep(0.5)
            now = time.monotonic()
            pause = FAST_PAUSE if self.queries.is_overdue(now) or self.in_rooms.is_overdue(now) else SLOW_PAUSE
            if now >= sampled + pause and node in self.deployment.live_nodes():
                sampled = now
                await self.sample(node)

    async def sample(self, node: str) -> Sample:
        began, clock = time.monotonic(), datetime.datetime.now(datetime.UTC)
        row, (code, reasons) = await asyncio.gather(
            self.deployment.domain_status(node), self.deployment.get(node, f"/readyz/{DOMAIN}"))
        self.samples.append(Sample(node, began, time.monotonic(), row.get("state"), code == 200))
        waits = [round(began - it.current.first) if it.current else 0 for it in (self.queries, self.in_rooms)]
        with (self.deployment.directory / "verdicts.log").open("a") as log:
            print(f"{clock:%T} {node}: queries wait {waits[0]} s, rooms {waits[1]} s;",
                  f"status {row.get('state')} {row.get('problems')}; readyz {code} {reasons!r}", file=log)
        return self.samples[-1]

    async def sees_service(self) -> None:
        """Every scenario ends with a working domain. A monitor that cannot see that would accept any verdict."""
        replies = self.queries.replies

        async def check() -> None:
            assert self.queries.replies > replies, "the domain does not reply"
            for sample in await asyncio.gather(*map(self.sample, self.deployment.live_nodes())):
                assert sample.state in ("ok", "warning") and sample.is_ready, f"the domain replies, but: {sample}"
        await eventually(check)

    def unsampled(self) -> list[str]:
        """The nodes that ran through a long silence without a sample that counts."""
        return [node for silence in self.queries.silences + self.in_rooms.silences
                for node, times in self.running.items()
                if sum(silence.first + LIMIT < it < silence.last - RECOVERY for it in times) > 2 * QUERY_SECONDS
                and not any(it.node == node and silence.covers(it) for it in self.samples)]

    async def judge(self) -> str:
        self.is_over = True
        await asyncio.gather(*self.tasks)
        unreachable, unserved = (it.during_silence(self.samples) for it in (self.queries, self.in_rooms))
        judged = unserved | unreachable
        wrong = [f"{it.node} is ok after {seconds:.0f} s" for it, seconds in judged.items() if it.state == "ok"]
        # A component that replies is ready, even if its rooms do not work.
        wrong += [f"{it.node} is ready after {seconds:.0f} s" for it, seconds in unreachable.items() if it.is_ready]
        counts = f"{len(self.samples)} samples, {len(judged)} in a silence"
        assert not wrong, f"{counts}, {len(wrong)} wrong results, from '{wrong[0]}' to '{wrong[-1]}'"
        assert any(it.state for it in self.samples), f"{counts}, and none has a state"
        assert not self.unsampled(), f"{counts}, but none of {self.unsampled()}"
        return counts
