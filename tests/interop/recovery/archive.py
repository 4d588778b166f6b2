"""What biboumi stores for a user: a channel's settings and its history."""

from driver.endpoints import Client, condition
from driver.report import expect

from .chat import Member

OWNER = "<query xmlns='http://jabber.org/protocol/muc#owner'>{}</query>"
PAGE = "<query xmlns='urn:xmpp:mam:2'><set xmlns='http://jabber.org/protocol/rsm'><max>50</max>{}</set></query>"


async def make_persistent(member: Member) -> None:
    """biboumi then stays in the channel, and archives it, while the user is offline."""
    form = "<x xmlns='jabber:x:data' type='submit'><field var='persistent'><value>true</value></field></x>"
    request = member.client.post("iq", member.room, OWNER.format(form), type="set")
    expect(condition(await member.client.expect_id("the configuration", request)), None)


async def is_persistent(member: Member) -> bool:
    form = await member.client.request(member.room, OWNER.format(""))
    return form.findtext(".//{*}field[@var='persistent']/{*}value") == "true"


async def history(client: Client, room: str) -> list[str]:
    start, after = len(client.received), ""
    while True:
        end = await client.expect_id("a page", client.post("iq", room, PAGE.format(after), type="set"))
        if not (last := end.findtext(".//{*}last")):
            break
        after = f"<after>{last}</after>"
    return [it.text for stanza in client.received[start:] for it in stanza.iterfind("{*}result//{*}body")]
