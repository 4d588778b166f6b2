"""How long messages are lost with a server that gets no acknowledgements (contract U1, U9, B4)."""

import asyncio
import functools
import time

from conditions.deployment import STEP_SECONDS
from driver.endpoints import eventually
from driver.ledger import Exemptions
from driver.report import expect

from .deployment import ProsodyDeployment, user
from .faults import USERS, Traffic, begin, has_moved, start_cluster

# Users go on writing for this long after the limit. A stale connection would take every second message.
AFTERWARDS = 5


async def run(server: str, event: str, limit: float, deployment: ProsodyDeployment) -> str:
    await (deployment.start_ejabberd() if server == "ejabberd" else deployment.start_prosody(has_module=False))
    holder, others = await start_cluster(deployment)
    traffic = Traffic([await user() for _ in range(USERS)])
    gateway = await traffic.connect_gateway()
    writing = asyncio.create_task(traffic.write())
    await traffic.flows()
    began = time.monotonic()
    await begin(deployment, event, holder)
    await eventually(lambda: has_moved(deployment, others), STEP_SECONDS)
    await asyncio.sleep(began + limit + AFTERWARDS - time.monotonic())
    await traffic.flows()
    writing.cancel()
    tally = await traffic.settle(Exemptions(
        bounce=lambda _: True, reordering=lambda _: True,
        loss=lambda message, _: "in the gap" if message.sent < began + limit else None))
    expect(gateway.ended, None)
    lost = [it.sent - began for it in traffic.ledger.messages.values() if it.missing and not it.bounce]
    return f"{tally}; the loss ended after {max(lost, default=0):.1f} s"


CASES = {f"{server}-{event}": functools.partial(run, server, event, limit) for server, event, limit in (
    # TCP takes about 100 seconds to give up under the guide's setting.
    ("ejabberd", "power", 120), ("ejabberd", "freeze", 15), ("plain", "power", 4), ("plain", "freeze", 4))}
