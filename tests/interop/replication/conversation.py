"""Numbered messages in a room, and an account of who received which."""

import asyncio
import collections
import itertools

from comparison.endpoints import IDS, body, condition, eventually, kind
from driver import irc
from driver.report import expect

# A speaker slows down while this many of its messages are on their way, so that a slow machine builds no backlog.
WINDOW = 5
SLOW_SECONDS = 1


class Occupant:
    """A Prosody user who has joined a room."""

    def __init__(self, client, room):
        self.client, self.room, self.name = client, room, client.jid
        self.position = len(client.received)
        self.heard, self.bounced, self.departures = collections.Counter(), [], []

    def say(self, text):
        self.client.post("message", self.room, f"<body>{text}</body>", type="groupchat", id=text)

    def update(self):
        expect(self.client.ended, None)
        for stanza in self.client.received[self.position:]:
            if stanza.get("from", "").partition("/")[0] != self.room:
                continue
            if condition(stanza):
                self.bounced.append((stanza.get("id"), condition(stanza)))
            elif kind(stanza) == "presence" and stanza.get("type") == "unavailable":
                self.departures.append(stanza.get("from"))
            elif body(stanza):
                self.heard[body(stanza)] += 1
        self.position = len(self.client.received)
        self.client.unclaimed.clear()


class IrcUser(irc.User):
    """A user on the other side of biboumi. IRC does not echo its messages, so it counts them as heard."""

    def __init__(self, nick, channel=irc.CHANNEL):
        super().__init__(nick, channel)
        self.name, self.task = nick, None
        self.heard, self.bounced, self.departures = collections.Counter(), [], []

    async def join(self, server):
        await super().join(server)
        self.task = asyncio.create_task(self.listen())

    async def listen(self):
        while True:
            self.heard[(await self.expect(f" PRIVMSG {self.channel} :(.*)"))[1]] += 1

    def say(self, text):
        self.send(f"PRIVMSG {self.channel} :{text}")
        self.heard[text] += 1

    def update(self):
        assert not self.task.done(), self.task.exception()


class Conversation:
    """Every member speaks once per `interval` seconds, from construction until `finish`."""

    def __init__(self, members, interval):
        self.members, self.interval = members, interval
        self.sent = {member: [] for member in members}
        self.prefix = f"{next(IDS)}-"
        self.tasks = [asyncio.create_task(self.speak(member)) for member in members]

    async def speak(self, member):
        index = self.members.index(member)
        await asyncio.sleep(self.interval * index / len(self.members))
        for number in itertools.count():
            self.sent[member].append(f"{self.prefix}{index}-{number}")
            member.say(self.sent[member][-1])
            await asyncio.sleep(self.interval)
            if number >= WINDOW and self.deaf_to(self.sent[member][-WINDOW:]):
                await asyncio.sleep(SLOW_SECONDS)

    def deaf_to(self, texts):
        """The members who have received none of these messages."""
        for member in self.members:
            member.update()
        return [member.name for member in self.members if not any(text in member.heard for text in texts)]

    async def flows(self):
        """Waits until a message that each member sends from now on has reached every member."""
        starts = {member: len(sent) for member, sent in self.sent.items()}

        async def check():
            for speaker, start in starts.items():
                deaf = self.deaf_to(self.sent[speaker][start:])
                assert not deaf, f"{deaf} do not hear {speaker.name}, whose last errors are {speaker.bounced[-2:]}"
        await eventually(check)

    def missing(self):
        return [(text, name) for sent in self.sent.values() for text in sent for name in self.deaf_to([text])]

    def bounces(self):
        """The error condition of each message that bounced."""
        return {text: error for member in self.members for text, error in member.bounced if text in self.sent[member]}

    async def finish(self, lossless, allowed_bounce=None):
        """Returns the numbers of messages sent, and of those that some member did not receive.

        With `lossless`, each message must reach everyone, unless it bounces with the condition `allowed_bounce`."""
        async def complete():
            missing, bounces = self.missing(), self.bounces()
            unexpected = {text: error for text, error in bounces.items() if error != allowed_bounce}
            assert not unexpected, f"messages bounced: {unexpected}"
            missing = [(text, name) for text, name in missing if text not in bounces]
            assert not missing, f"{len(missing)} deliveries are missing, such as {missing[:5]}"

        try:
            await self.flows()
        finally:
            for task in self.tasks:
                task.cancel()
        if lossless:
            await eventually(complete)
        else:
            await self.settle()
        for member in self.members:
            assert not member.departures, f"{member.name} saw {member.departures} leave"
            repeated = [text for text, count in member.heard.items() if count > 1]
            assert not repeated, f"{member.name} received {repeated[:5]} more than once"
        return sum(map(len, self.sent.values())), len({text for text, _ in self.missing()})

    async def settle(self):
        """Waits for each member's last message, which it sent after traffic had recovered."""
        async def check():
            for speaker, sent in self.sent.items():
                deaf = self.deaf_to(sent[-1:])
                assert not deaf, f"{deaf} missed the last message of {speaker.name}"
        await eventually(check)
