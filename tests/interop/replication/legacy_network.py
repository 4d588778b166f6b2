"""A slidge gateway to a mock network, in which all registered users share one group. Takes slidge's options."""

import slidge
from slidge.contact import LegacyContact, LegacyRoster
from slidge.group import LegacyBookmarks, LegacyMUC, LegacyParticipant, MucType

GROUP = "everyone"
SESSIONS = []


class Gateway(slidge.BaseGateway):
    COMPONENT_NAME = "Mock network"
    COMPONENT_TYPE = "mock"
    GROUPS = True
    REGISTRATION_FIELDS = (slidge.FormField(var="username", label="Name", required=True),)

    async def validate(self, user_jid, registration_form):
        pass


class Session(slidge.BaseSession):
    async def login(self):
        SESSIONS.append(self)
        return "Connected"


class Recipient:
    """The abstract methods that the test does not use."""

    async def on_sticker(self, sticker):
        pass

    async def available_emojis(self, legacy_msg_id=None):
        return None

    async def create_thread(self, xmpp_id):
        return xmpp_id


class Contact(Recipient, LegacyContact):
    async def on_message(self, message):
        pass


class Roster(LegacyRoster):
    pass


class Participant(LegacyParticipant):
    pass


class Group(Recipient, LegacyMUC):
    async def update_info(self):
        self.name, self.type = GROUP, MucType.CHANNEL

    async def on_message(self, message):
        for session in SESSIONS:
            if session is not self.session:
                group = await session.bookmarks.by_legacy_id(GROUP)
                (await group.get_participant(self.user_nick)).send_text(message.body)


class Bookmarks(LegacyBookmarks):
    async def fill(self):
        await self.by_legacy_id(GROUP)

    async def fetch_space_metadata(self, legacy_id):
        raise NotImplementedError


if __name__ == "__main__":
    slidge.entrypoint("__main__")
