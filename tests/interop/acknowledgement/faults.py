"""Users write 100 messages a second while the node that has the uplink fails or stops (contract U15, B4)."""

import asyncio
import functools
import itertools
import signal
import time
import types
import xml.etree.ElementTree as ET

from conditions.deployment import API_PORT, COMPONENT_PORT, NODES, SECRET, STEP_SECONDS, within
from driver import machines, servers
from driver.component import Component
from driver.endpoints import Client, condition, element, eventually, kind
from driver.ledger import MAY_BOUNCE, STRICT, Exemptions, Ledger, Tally
from driver.report import expect

from .deployment import DOMAIN, PROSODY, ProsodyDeployment, user

RATE, USERS = 100, 4
CONNECTOR = ("127.0.0.1", 5348)
DECLARATION = f'[[component]]\ndomain = "{DOMAIN}"\npassword_file = "secret"\nserver = "{PROSODY}:5347"\n'
PLANNED = ("drain", "stop")
# How long a restarting gateway has been away when the event begins, and how long it stays away afterwards.
AWAY_BEFORE, AWAY_AFTER = 4, 2


class Gateway(Component):
    """Replies to pings, and reports messages to the ledger."""

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(DOMAIN)
        self.ledger, self.is_closing = ledger, False

    def take(self, stanza: ET.Element) -> None:
        if kind(stanza) == "message":
            self.ledger.receive(stanza.get("id"), DOMAIN)
        elif not self.is_closing:
            super().take(stanza)

    async def close(self) -> None:
        self.is_closing = True
        await super().close()


class Traffic:
    def __init__(self, users: list[Client]) -> None:
        self.users, self.ledger = users, Ledger()

    async def write(self) -> None:
        began = time.monotonic()
        for number, client in enumerate(itertools.cycle(self.users)):
            await asyncio.sleep(began + number / RATE - time.monotonic())
            identifier = client.post("message", f"friend@{DOMAIN}", element("body", "hello"), type="chat")
            self.ledger.send(identifier, client.jid, [DOMAIN], now=time.monotonic())

    async def flows(self) -> None:
        """Waits until a second of new messages has arrived."""
        since = time.monotonic()

        async def check() -> None:
            arrived = sum(it.sent > since and not it.missing for it in self.ledger.messages.values())
            assert arrived >= RATE, f"only {arrived} new messages have arrived"
        await eventually(check, STEP_SECONDS)

    async def settle(self, exemptions: Exemptions) -> Tally:
        async def check() -> Tally:
            for client in self.users:
                for stanza in client.received:
                    if stanza.get("type") == "error":
                        self.ledger.bounce(stanza.get("id"), client.jid, condition(stanza))
            return self.ledger.check(self.ledger.messages.values(), exemptions)
        return await eventually(check)

    async def connect_gateway(self) -> Gateway:
        gateway = Gateway(self.ledger)
        await within(STEP_SECONDS, "the gateway to log in", gateway.connect(CONNECTOR, SECRET))
        return gateway


async def begin(deployment: ProsodyDeployment, event: str, holder: str) -> None:
    node, machine = deployment.nodes[holder], deployment.machines[holder]
    match event:
        case "kill":
            deployment.kill(node)
        case "freeze":
            node.process.send_signal(signal.SIGSTOP)
        case "power":
            machine.power_off()
        case "cut":
            peers = [deployment.machines[name] for name in NODES if name != holder]
            machines.cut(machine, [*peers, deployment.server, types.SimpleNamespace(address=machines.OWN_ADDRESS)])
        case "drain":
            await deployment.run(f"switchyard cluster drain {holder} {api(deployment, holder)}")
        case "stop":
            node.process.send_signal(signal.SIGTERM)


def api(deployment: ProsodyDeployment, node: str) -> str:
    return f"--token-file {deployment.directory}/token --api http://{deployment.addresses[node]}:{API_PORT}"


async def holder_of(deployment: ProsodyDeployment) -> str:
    holders = [name for name in NODES if "Uplink is open" in deployment.nodes[name].log.read_text()]
    assert holders, "no node has the uplink"
    return holders[0]


async def shows_acknowledgements(deployment: ProsodyDeployment, node: str) -> None:
    table = await deployment.run(f"switchyard status {api(deployment, node)}", may_fail=True)
    assert " acked " in table, table


async def start_cluster(deployment: ProsodyDeployment) -> tuple[str, list[str]]:
    """Starts three nodes and a connector. Returns the node that has the uplink, and the others."""
    deployment.uses_names = False
    await deployment.form(more=DECLARATION)
    holder = await eventually(lambda: holder_of(deployment))
    others = [name for name in NODES if name != holder]
    # The connector starts on the same node.
    nodes = ",".join(f"{deployment.addresses[name]}:{COMPONENT_PORT}" for name in (holder, *others))
    connector = deployment.start_connector(
        "connector", "--listen", ":".join(map(str, CONNECTOR)), "--password-file", "secret", "--node", nodes)
    await asyncio.to_thread(servers.wait_for_port, *CONNECTOR, connector)
    return holder, others


async def has_moved(deployment: ProsodyDeployment, others: list[str]) -> None:
    assert any("Uplink is open" in deployment.nodes[name].log.read_text() for name in others), "no successor"


async def run(event: str, restarts_gateway: bool, deployment: ProsodyDeployment) -> str:
    await deployment.start_prosody()
    holder, others = await start_cluster(deployment)
    traffic = Traffic([await user() for _ in range(USERS)])
    gateway = await traffic.connect_gateway()
    await eventually(lambda: shows_acknowledgements(deployment, others[0]))
    writing = asyncio.create_task(traffic.write())
    await traffic.flows()
    if restarts_gateway:
        await gateway.close()
        await asyncio.sleep(AWAY_BEFORE)
    await begin(deployment, event, holder)
    if restarts_gateway:
        await asyncio.sleep(AWAY_AFTER)
        gateway = await traffic.connect_gateway()
    await eventually(lambda: has_moved(deployment, others), STEP_SECONDS)
    await traffic.flows()
    writing.cancel()
    exemptions = Exemptions(bounce=lambda _: True, reordering=lambda _: True)
    if event in PLANNED:
        # What waits for the gateway on the old node bounces.
        exemptions = MAY_BOUNCE if restarts_gateway else STRICT
    tally = await traffic.settle(exemptions)
    if event in ("freeze", "cut"):
        # The node returns with stanzas that have bounced, and must not deliver any a second time.
        machines.heal()
        deployment.nodes[holder].process.send_signal(signal.SIGCONT)
        writing = asyncio.create_task(traffic.write())
        await traffic.flows()
        await deployment.ready(holder)
        await traffic.flows()
        writing.cancel()
        tally = await traffic.settle(exemptions)
    expect(gateway.ended, None)
    deployment.check_prosody_log()
    both = sum(bool(it.bounce and it.reached) for it in traffic.ledger.messages.values())
    return f"{tally}; {both} bounced and also arrived"


CASES = {event + suffix: functools.partial(run, event, bool(suffix))
         for event in ("freeze", "cut", "power", "kill", *PLANNED) for suffix in ("-restart", "")}
