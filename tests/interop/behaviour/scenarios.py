"""Components that are slow, paused, write-only, echoing or crashing. Each scenario counts what its user suffers, and
no count may be higher through Switchyard than at Prosody's own port."""

import asyncio
import functools
import signal
import time

from comparison.rooms import codes, join
from comparison.topology import NODES, PROSODY
from driver.endpoints import body, eventually
from driver.report import expect

from .setups import COMMAND, COMMANDS, CONNECTOR, DECLARED, DIRECT, STANDBY, Service

JOIN = "<x xmlns='http://jabber.org/protocol/muc'/>"
PING_TIMEOUT = 30
# In these, nothing can replace the program.
SOLE = (DIRECT, DECLARED, CONNECTOR)
ALL = (*SOLE, STANDBY, COMMAND)


async def greet(service):
    expected = len(service.replies()) + 1
    service.say("hello")
    expect((await service.outcome(expected))["missing replies"], 0)


async def burst(service, library):
    await service.start(library)
    await greet(service)
    for _ in range(50):
        service.say("sleep 0.3")
    return await service.outcome(51)


async def burst_after_traffic(service):
    await service.start("slixmpp")
    for _ in range(200):
        service.say("hello")
        await asyncio.sleep(0.05)
    for _ in range(50):
        service.say("sleep 0.3")
    return await service.outcome(250)


async def long_handler(service, library):
    await service.start(library)
    await greet(service)
    service.say("sleep 15")
    service.say("hello")
    return await service.outcome(3)


async def writing_handler(service):
    await service.start("socket")
    service.say("write 300")
    return await service.outcome(300)


async def paused(service):
    await service.start("slixmpp")
    await greet(service)
    service.signal(signal.SIGSTOP)
    for _ in range(15):
        service.say("hello")
        await asyncio.sleep(1)
    service.signal(signal.SIGCONT)
    return await service.outcome(16)


async def script(service: Service, seconds: int, count: int) -> dict[str, int]:
    await service.start(f"script-{seconds}-{count}")
    before = len(service.user.received)
    await service.wait(service.replies, seconds + 45)
    # The wait ends before a connector's second run of the script could write.
    await service.wait(lambda: len(service.user.received) >= before + count, seconds)
    return {"missing messages": max(0, count - len(service.replies()))}


async def slow_start(service: Service, seconds: int) -> dict[str, int]:
    """Each run replies to a ping, and then blocks. Its user writes again after a bounce."""
    await service.start("socket")
    # A command that blocks for longer than the default timeout is started again once.
    restarts = int(service.setup.runs_command and seconds > PING_TIMEOUT)
    service.say(f"load {seconds}")
    await service.wait(lambda: service.replies() or service.bounces(), seconds + 30)
    if service.bounces():
        service.say(f"load {seconds}")
        await service.wait(lambda: service.replies() or service.bounces()[1:], seconds + 30)
    runs = 1 if service.setup.runs_command else service.setup.copies
    return {
        "missing replies": int(not service.replies()),
        "further bounces": max(0, len(service.bounces()) - restarts),
        "further starts": max(0, len(service.noted("connected")) - runs - restarts),
    }


async def one_request(service, seconds):
    await service.start("socket")
    service.say(f"last {seconds} 20")
    return await service.outcome(20)


async def requests(service, library):
    await service.start(library)
    began, before = time.monotonic(), len(service.noted("iq"))
    for _ in range(50):
        await greet(service)
        await asyncio.sleep(0.1)
    await asyncio.sleep(PING_TIMEOUT + 2)
    await greet(service)
    pings, seconds = service.noted("iq")[before:].count(service.noted("connected")[0]), time.monotonic() - began
    assert pings <= seconds + 3, f"{pings} pings in {seconds:.0f} s"
    handlers = service.noted("message")
    return await service.outcome(51) | {"takeovers": len(set(handlers)) - 1, "extra messages": len(handlers) - 51}


async def exits_on_iq(service):
    await service.start("brittle", restarts=True)
    for _ in range(20):
        service.say("hello")
        await asyncio.sleep(1)
    return await service.outcome(20) | {"crashes": len(service.noted("crashed"))}


async def crashing_join(service):
    await service.start("slixmpp", restarts=True)
    user, room, bad = service.user, f"good@{service.domain}", f"bad@{service.domain}/poison"
    assert await join(user, room, "romeo")
    seen = len(user.received)
    user.post("presence", bad, JOIN)

    def told(address):
        return [codes(it) for it in user.received[seen:] if it.get("from") == address and codes(it)][-1:]

    async def is_running():
        assert set(service.noted("connected")) > set(service.noted("crashed")) > set(), "no copy runs"
    if service.setup != DIRECT:
        await service.wait(lambda: told(bad) == [["110", "333"]], seconds=90)
        expect(told(bad), [["110", "333"]])
    await eventually(is_running)
    await greet(service)
    if service.setup != DIRECT:
        await service.wait(lambda: told(f"{room}/romeo"))
        expect(told(f"{room}/romeo"), [["110"]])
        assert len(service.noted("crashed")) <= 3, f"{len(service.noted('crashed'))} crashes"
        events = await service.deployment.run(f"switchyard events --api {NODES['sy3']}:7381")
        assert f"{user.jid} joined bad@{service.domain}" in events, "no event names the join"
    return await service.outcome(1)


async def slow_joins(service):
    await service.start("slixmpp")

    def responses():
        return [codes(it) for it in service.user.received if codes(it)]
    for number in range(60):
        service.user.post("presence", f"slow{number}@{service.domain}/romeo", JOIN)
    await service.wait(lambda: len(responses()) >= 60)
    service.signal(signal.SIGKILL)
    await service.wait(lambda: len(responses()) >= 120)
    expect(responses(), [["110"]] * 120)
    await greet(service)
    return {}


async def frozen(service, has_worked):
    if has_worked:
        await service.start("socket")
        await greet(service)
    else:
        await service.start_copy("socket", 0)
    service.signal(signal.SIGSTOP)
    if not has_worked:
        await service.start_copy("socket", 1)

        # A sole copy gets no pings, so nothing bounces that it was sent before they began.
        async def has_pings() -> None:
            assert service.noted("iq"), "the standby has had no ping"
        await eventually(has_pings)
    # The text of each message since then, by id. The greeting may bounce too, if no ping has confirmed it.
    sent, before = {}, len(service.replies())
    while len(service.replies()) == before:
        assert len(sent) < PING_TIMEOUT + 20, "no takeover"
        text = f"hello {len(sent)}"
        sent[service.say(text)] = text
        await asyncio.sleep(1)

    def outcomes():
        bounced = [sent[it.get("id")] for it in service.bounces() if it.get("id") in sent]
        return bounced + [body(it) for it in service.replies()[before:]]
    await service.wait(lambda: len(outcomes()) >= len(sent))
    expect(sorted(outcomes()), sorted(sent.values()))
    return {}


SCENARIOS = {
    # The longest come first.
    "slow-start-40": (functools.partial(slow_start, seconds=40), (*SOLE, COMMAND)),
    "idle-script": (functools.partial(script, seconds=35, count=2500), (*SOLE, COMMAND)),
    "slow-joins": (slow_joins, (STANDBY, COMMANDS)),
    "crashing-join": (crashing_join, (*ALL, COMMANDS)),
    **{f"requests-{it}": (functools.partial(requests, library=it), ALL) for it in ("socket", "deaf", "mirror")},
    "requests-chatty": (functools.partial(requests, library="chatty"), SOLE),
    "frozen": (functools.partial(frozen, has_worked=True), (STANDBY, COMMAND, COMMANDS)),
    "frozen-at-login": (functools.partial(frozen, has_worked=False), (STANDBY,)),
    "slow-start-14": (functools.partial(slow_start, seconds=14), (*ALL, COMMANDS)),
    **{f"burst-{it}": (functools.partial(burst, library=it), ALL) for it in ("slixmpp", "slixmpp-async", "twisted")},
    "burst-awaiting": (functools.partial(burst, library="slixmpp-awaiting"), (DIRECT, STANDBY, COMMAND)),
    "burst-after-traffic": (burst_after_traffic, (DIRECT, STANDBY, COMMAND)),
    **{f"long-handler-{it}": (functools.partial(long_handler, library=it), SOLE) for it in ("slixmpp", "socket")},
    "exits-on-iq": (exits_on_iq, SOLE),
    "writing-handler": (writing_handler, ALL),
    "paused": (paused, SOLE),
    "script": (functools.partial(script, seconds=3, count=20), (*SOLE, COMMAND)),
    **{f"one-request-{it}": (functools.partial(one_request, seconds=it), SOLE) for it in (3, 15)},
}
# Each domain, and whether the nodes declare it.
DOMAINS = {setup.domain(name): setup != DIRECT for name, (_, setups) in SCENARIOS.items() for setup in setups}


async def run(deployment, check):
    # Interpreters that all start at once would starve the nodes.
    starting = asyncio.Semaphore(2)

    async def measure(name, setup):
        service = Service(deployment, setup, name, starting)
        try:
            service.user = await PROSODY.client()
            return await SCENARIOS[name][0](service)
        finally:
            service.launcher.close()

    async def compare(outcomes, setup):
        outcome = await outcomes[setup]
        direct = await outcomes[DIRECT] if DIRECT in outcomes else {}
        assert not any(direct.values()), f"it does not work at Prosody: {direct}"
        assert all(count <= direct[harm] for harm, count in outcome.items()), f"{outcome}, but at Prosody {direct}"

    for name, (_, setups) in SCENARIOS.items():
        outcomes = {setup: asyncio.create_task(measure(name, setup)) for setup in setups}
        for setup in setups:
            check(f"behaviour {setup.name}", name, compare(outcomes, setup))
