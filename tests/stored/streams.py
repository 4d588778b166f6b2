"""The other ends of the nodes' XMPP streams: components, a room service and the server of the uplinks."""

import contextlib
import socket
import threading
import xml.etree.ElementTree as ET

from nodes import SECRET, SERVER, TIMEOUT, address, wait_for

# isort: split
from driver.component import ACCEPT, STANZAS, STREAMS, Component, handshake

SM = "urn:xmpp:sm:3"
MUC = "http://jabber.org/protocol/muc"
ET.register_namespace("", ACCEPT)


def name_of(element):
    return element.tag.partition("}")[2]


class Stream:
    """Keeps the top-level elements that it receives, and passes each to `handle` on a thread of its own."""

    def __init__(self, connection):
        self.socket, self.received, self.header, self.has_ended = connection, [], None, False
        self.changed = threading.Condition()
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        parser, depth = ET.XMLPullParser(("start", "end")), 0
        with contextlib.suppress(OSError):
            while data := self.socket.recv(65536):
                parser.feed(data)
                with self.changed:
                    for event, element in parser.read_events():
                        depth += 1 if event == "start" else -1
                        if (event, depth) == ("start", 1):
                            self.header = element
                        elif (event, depth) == ("end", 1):
                            self.received.append(element)
                            self.handle(element)
                    self.changed.notify_all()
        with self.changed:
            self.has_ended = True
            self.changed.notify_all()
        self.socket.close()

    def handle(self, element):
        if name_of(element) == "r":
            count = sum(name_of(one) in ("message", "presence", "iq") for one in self.received)
            self.send(f"<a xmlns='{SM}' h='{count}'/>")
        elif name_of(element) == "iq" and element.get("type") == "get":
            self.send(f"<iq type='result' {Component.back(element)}/>")

    def send(self, xml):
        self.socket.sendall(xml.encode())

    def until(self, what, condition):
        with self.changed:
            self.changed.wait_for(lambda: condition() or self.has_ended, TIMEOUT)
            assert condition(), f"no {what} after {[ET.tostring(one, 'unicode') for one in self.received[-8:]]}"

    def receive(self, name, **attributes):
        def matches():
            return [one for one in self.received if name_of(one) == name and attributes.items() <= one.attrib.items()]

        self.until(f"<{name}/> with {attributes}", matches)
        return matches()[0]

    def close(self):
        self.send("</stream:stream>")
        self.until("end of the stream", lambda: self.has_ended)


class Instance(Stream):
    def __init__(self, node, port, domain, attributes="", first=""):
        """Sends `first` before its handshake. `refusal` is the condition of the node's stream error, if any."""
        connection = socket.create_connection((address(node), port))
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        super().__init__(connection)
        self.domain = domain
        self.send(f"<stream:stream xmlns='{ACCEPT}' xmlns:stream='{STREAMS}' to='{domain}' {attributes}>")
        self.until("stream header", lambda: self.header is not None)
        with contextlib.suppress(OSError):
            self.send(first + handshake(self.header.get("id"), SECRET))
        self.until("response to the handshake", lambda: self.received)
        self.refusal = None if name_of(self.received[0]) == "handshake" else name_of(self.received[0][0])

    def accepted(self):
        assert not self.refusal, f"{self.domain} is refused: {ET.tostring(self.received[0], 'unicode')}"
        return self


class Rooms(Instance):
    """Has every room, and accepts each join, except those of the users that it `ignores` or `refuses`.
    It starts with these `occupants`."""

    def __init__(self, node, port, domain, occupants=(), ignores=(), refuses=()):
        self.occupants, self.ignores, self.refuses = set(occupants), ignores, refuses
        # The join of each user, and the address to which each has sent a self-ping.
        self.joins, self.pings = {}, {}
        super().__init__(node, port, domain)

    def handle(self, element):
        user, join = element.get("from"), element.find(f"{{{MUC}}}x")
        if element.find("{urn:xmpp:ping}ping") is not None and "/" in element.get("to"):
            self.pings[user] = element.get("to")
            if user not in self.occupants:
                error = f"<error type='cancel'><not-acceptable xmlns='{STANZAS}'/></error>"
                return self.send(f"<iq type='error' {Component.back(element)}>{error}</iq>")
        if name_of(element) != "presence" or join is None:
            return super().handle(element)
        self.joins[user] = {"to": element.get("to"), "password": join.findtext(f"{{{MUC}}}password")}
        if user in self.refuses:
            error = f"<x xmlns='{MUC}'/><error type='cancel'><forbidden xmlns='{STANZAS}'/></error>"
            self.send(f"<presence type='error' {Component.back(element)}>{error}</presence>")
        elif user not in self.ignores:
            self.occupants.add(user)
            occupant = f"<x xmlns='{MUC}#user'><item affiliation='none' role='participant'/><status code='110'/></x>"
            self.send(f"<presence {Component.back(element)}>{occupant}</presence>")


class Uplink(Stream):
    def __init__(self, connection, server):
        self.server = server
        super().__init__(connection)

    def handle(self, element):
        if name_of(element) == "handshake":
            self.send("<handshake/>")
            self.server.uplinks[self.header.get("to")] = self
        elif receiver := self.server.open_uplink(element.get("to", "").partition("/")[0].rpartition("@")[2]):
            receiver.send(ET.tostring(element, "unicode"))
        else:
            self.server.for_users.append(element)
            super().handle(element)

    def end(self):
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)


class Server:
    """Accepts the uplinks of all domains that are not in `refused`, and keeps the stanzas for its users."""

    def __init__(self):
        self.uplinks, self.for_users, self.refused = {}, [], set()
        self.listener = socket.create_server(SERVER)
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            threading.Thread(target=self.greet, args=[Uplink(self.listener.accept()[0], self)], daemon=True).start()

    def greet(self, uplink):
        with contextlib.suppress(OSError, AssertionError):
            uplink.until("stream header", lambda: uplink.header is not None)
            domain = uplink.header.get("to")
            if domain in self.refused:
                return uplink.end()
            uplink.send(f"<stream:stream xmlns='{ACCEPT}' xmlns:stream='{STREAMS}' from='{domain}' id='1'>")

    def open_uplink(self, domain):
        uplink = self.uplinks.get(domain)
        return uplink if uplink and not uplink.has_ended else None

    def uplink(self, domain):
        return wait_for(f"the uplink of {domain}", lambda: self.open_uplink(domain))

    def refuse(self, domain):
        self.refused.add(domain)
        self.uplink(domain).end()

    def removed_users(self):
        """Those who were told that they are no longer in a room (contract J3)."""
        return {one.get("to") for one in self.for_users if one.find(".//{*}status[@code='333']") is not None}

    def bounced_messages(self):
        return {one.get("id") for one in self.for_users if (name_of(one), one.get("type")) == ("message", "error")}
