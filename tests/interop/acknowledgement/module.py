"""What the module does with the stanzas that a mock node leaves unacknowledged (contract U15)."""

import asyncio
import xml.etree.ElementTree as ET

from conditions.deployment import STEP_SECONDS, within
from driver.endpoints import Client, condition, element, kind
from driver.report import expect

from .deployment import DOMAIN, HOST, PROTOCOL, ROOMS, MockNode, ProsodyDeployment, user

PING = element("ping", xmlns="urn:xmpp:ping")
JOIN = element("x", xmlns="http://jabber.org/protocol/muc")
TIMEOUT, FULL = "remote-server-timeout", "resource-constraint"
# The module's limit.
MAX_BYTES = 32 * 1024 * 1024


async def errors(client: Client) -> list[tuple[str | None, str]]:
    """Takes the id and the condition of each error that Prosody has sent so far."""
    await client.request(HOST, PING)
    found = [(stanza.get("id"), condition(stanza)) for stanza in client.unclaimed if stanza.get("type") == "error"]
    client.unclaimed.clear()
    return found


async def deliver(client: Client, node: MockNode, name: str = "message", content: str = "", **attributes: str) -> str:
    identifier = client.post(name, node.jid, content, **attributes)
    await node.expect_id(f"a {name}", identifier)
    return identifier


def presence_at(node: MockNode) -> list[ET.Element]:
    return [stanza for stanza in node.received if kind(stanza) == "presence"]


async def direct_component(_: ProsodyDeployment, romeo: Client) -> None:
    component = await MockNode(announces=False).log_in()
    expect(component.response.attrib, {})
    await deliver(romeo, component)
    await deliver(romeo, component, "presence")
    # Longer than the module waits with a request.
    await asyncio.sleep(1)
    await component.close()
    successor = await MockNode(announces=False).log_in()
    await successor.sync()
    expect((component.requests, await errors(romeo), presence_at(successor)), (0, [], []))
    await successor.close()


async def bounces(_: ProsodyDeployment, romeo: Client) -> None:
    for is_replaced in (True, False):
        node = await MockNode().log_in()
        expect(node.response.get("acks"), PROTOCOL)
        # Prosody writes this error to the session without routing it, and it must count too.
        await node.request(HOST, element("unknown", xmlns="urn:example"))
        await node.sync()
        await deliver(romeo, node)
        await within(STEP_SECONDS, "a request", node.until(lambda node=node: node.requests > 0))
        node.acknowledge()
        kept = [await deliver(romeo, node), await deliver(romeo, node, "iq", PING, type="get")]
        await deliver(romeo, node, "iq", type="result")
        await deliver(romeo, node, "message", element("error", type="cancel"), type="error")
        kept.append(romeo.post("message", f"channel@{DOMAIN}", type="groupchat"))
        await node.expect_id("a message for its room", kept[-1])
        await node.sync()
        expect(await errors(romeo), [])
        if not is_replaced:
            await node.close()
        successor = await MockNode().log_in()
        expect(await errors(romeo), [(identifier, TIMEOUT) for identifier in kept])
        await successor.sync()
        expect(len(successor.received), 1)
        await successor.close()


async def release(_: ProsodyDeployment, romeo: Client) -> None:
    node = await MockNode().log_in()
    await deliver(romeo, node)
    await deliver(romeo, node, "presence")
    node.send(element("release", xmlns=PROTOCOL))
    node.acknowledge()
    await node.sync()
    await deliver(romeo, node)
    successor = await MockNode().log_in()
    await successor.sync()
    expect((await errors(romeo), presence_at(successor)), ([], []))
    await successor.close()


async def presence(_: ProsodyDeployment, romeo: Client) -> None:
    node = await MockNode().log_in()
    await deliver(romeo, node, "presence")
    node.acknowledge()
    join = await deliver(romeo, node, "presence", JOIN)
    await node.close()
    expect(await errors(romeo), [])
    for _ in range(2):
        romeo.post("presence", node.jid, type="unavailable")
    await errors(romeo)
    # The first successor fails too.
    for _ in range(2):
        node = await MockNode().log_in()
        await node.sync()
        again = [(stanza.get("id"), stanza.get("type"), len(stanza)) for stanza in presence_at(node)]
        expect(again, [(join, None, 1), (None, "unavailable", 0)])
    node.acknowledge()
    await node.close()


async def rooms(_: ProsodyDeployment, romeo: Client) -> None:
    node, room = await MockNode().log_in(), f"garden@{ROOMS}"
    await romeo.expect_id("its join", romeo.post("presence", f"{room}/romeo", JOIN))
    occupants = {"full": node.jid, "bare": f"bare@{DOMAIN}"}
    for nick, address in occupants.items():
        await node.expect_id("its join", node.post("presence", f"{room}/{nick}", JOIN, sender=address))
    romeo.post("message", room, element("body", "to all"), type="groupchat")
    private = romeo.post("message", f"{room}/full", element("body", "to you"), type="chat")
    await node.expect_id("a private message", private)
    successor = await MockNode().log_in()
    expect(await errors(romeo), [(private, FULL)])
    identifier = romeo.post("message", room, element("body", "still there?"), type="groupchat")
    await errors(romeo)
    await successor.sync()
    expect({stanza.get("to") for stanza in successor.by_id.get(identifier, [])}, set(occupants.values()))
    successor.acknowledge()
    await successor.close()


async def overflow(_: ProsodyDeployment, romeo: Client) -> None:
    node, size = await MockNode().log_in(), 8000

    def post(number: int) -> str:
        return romeo.post("message", node.jid, id=f"{number:0{size}}")
    # Recent versions of libexpat parse a long tag only when more input follows.
    padding = " " * 2 * size
    sent = [post(number) for number in range(MAX_BYTES // size)]
    romeo.send(padding)
    refused = await errors(romeo)
    await node.sync()
    arrived = [stanza.get("id") for stanza in node.received[:-1]]
    assert 0 < len(refused) < len(sent) / 10, f"{len(refused)} of {len(sent)} bounced"
    assert arrived + [identifier for identifier, _ in refused] == sent, "some arrived and bounced, or neither"
    expect({reason for _, reason in refused}, {FULL})
    await deliver(romeo, node, "presence", element("status", "x" * size))
    node.acknowledge()
    await node.sync()
    identifier = post(len(sent))
    romeo.send(padding)
    await node.expect_id("a message after its acknowledgement", identifier)
    node.acknowledge()
    await node.close()
    expect(await errors(romeo), [])


async def reload(deployment: ProsodyDeployment, romeo: Client) -> None:
    node = await MockNode().log_in()
    await deliver(romeo, node)
    deployment.prosodyctl("shell", "module", "reload", "switchyard", DOMAIN)
    node.acknowledge()
    await node.sync()
    kept = await deliver(romeo, node)
    deployment.prosodyctl("shell", "module", "unload", "switchyard", DOMAIN)
    expect(await errors(romeo), [(kept, TIMEOUT)])
    await within(STEP_SECONDS, "the stream to end", node.task)
    expect((await MockNode().log_in()).response.attrib, {})


async def all_checks(deployment: ProsodyDeployment) -> str:
    await deployment.start_prosody()
    romeo, checks = await user(), (direct_component, bounces, release, presence, rooms, overflow, reload)
    for check in checks:
        try:
            await check(deployment, romeo)
        except AssertionError as error:
            raise AssertionError(f"{check.__name__}: {error}") from None
        finally:
            deployment.check_prosody_log()
    return ", ".join(check.__name__ for check in checks)


CASES = {"module": all_checks}
