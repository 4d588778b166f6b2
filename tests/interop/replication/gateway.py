"""Two copies of biboumi, with three users in an IRC channel."""

from comparison.rooms import join
from driver import irc, page
from driver.endpoints import IDS
from driver.occupants import IrcUser, Occupant

from . import connectors
from .conversation import Conversation
from .copies import Copies
from .deployment import ZONES, direct_biboumi

# The connectors of the first and the second copy.
CONNECTORS = {"uplink": (connectors.gateway, connectors.command), "s2s": (connectors.tls, connectors.introduction)}
# Each copy has its own directory for configuration and state.
MACHINE = 'mount --bind "$0" /etc/biboumi && mount --bind "$0" /var/lib/biboumi && exec "$@"'


class Gateway(Copies):
    def __init__(self, deployment, route):
        super().__init__(deployment, route, f"irc.{ZONES[route]}")
        self.ircd = deployment.ircds[route]
        self.room = f"{irc.CHANNEL}%{self.ircd.address}@{self.domain}"
        self.witness = IrcUser(self.ledger, "witness")
        self.occupants, self.first_messages = [], set()

    def setup(self):
        return [
            ("users chat in a channel through biboumi", self.enter),
            ("the second connector does not start its biboumi", self.add_standby),
        ]

    def component_failures(self):
        first, *others = super().component_failures()
        return [first, ("the new copy has the history", self.read_history), *others]

    def conversations(self):
        # biboumi sends each user's messages to IRC at one per second, after a burst of ten.
        return [Conversation(self.ledger, [*self.occupants, self.witness], 0.1)]

    def start(self, copy):
        name, line = f"{self.domain}-{copy}", CONNECTORS[self.route][copy]()
        if " -- " not in line:
            line = line.rstrip() + " --domain irc.chat.example -- biboumi /etc/biboumi/biboumi.cfg"
        address, port = connectors.address(self.deployment, line)
        # Each route has its own database, which needs no password.
        text = direct_biboumi(self.domain) + page.changed(page.sample("Prepare biboumi", "ini", page.GATEWAY), {
            "127.0.0.1": address, "5348": str(port),
            "biboumi?passfile=/etc/biboumi/pgpass&channel_binding=require": self.route})
        state = self.deployment.directory / name
        state.mkdir(exist_ok=True)
        (state / "biboumi.cfg").write_text(text)
        line = page.changed(line, {"irc.chat.example": self.domain})
        return connectors.spawn(self.deployment, name, line, "unshare", "--mount", "sh", "-c", MACHINE, state)

    async def enter(self):
        await self.witness.join(self.ircd)
        users = await self.deployment.users(3)
        await self.add(0, "active")
        for user in users:
            assert await join(user, self.room, next(IDS)), f"{user.jid} cannot join"
        self.occupants = [Occupant(self.ledger, user, self.room) for user in users]
        await self.chat()
        self.first_messages = set(self.ledger.heard[self.witness])

    async def read_history(self):
        """Asks for the oldest archived message."""
        user = self.occupants[0].client
        query = "<query xmlns='urn:xmpp:mam:2'><set xmlns='http://jabber.org/protocol/rsm'><max>1</max></set></query>"
        start = len(user.received)
        await user.expect_id("the end of the archive", user.post("iq", self.room, query, type="set"))
        [oldest] = [it.text for stanza in user.received[start:] for it in stanza.iterfind("{*}result//{*}body")]
        assert oldest in self.first_messages, f"the history begins with {oldest}"
