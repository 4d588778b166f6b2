"""The components by which a deployment is tried."""

import re
import socket

from .checks import PATIENCE
from .shared import component

SECRET = "secret-of-the-test"
NUMBERED = 1000


class Component:
    """An XEP-0114 component over a raw socket."""

    def __init__(self, port, domain, secret=SECRET, host="127.0.0.1"):
        self.domain = domain
        self.socket = socket.create_connection((host, port), timeout=PATIENCE)
        self.found = component.authenticate(self.socket, domain, secret)

    def send(self, text):
        self.socket.sendall(text.encode())

    def message(self, to, number):
        self.send(f"<message from='{self.domain}' to='{to}' id='{number}'><body>{number}</body></message>")

    def until(self, pattern):
        """Reads until the pattern is found. What came before it is dropped."""
        unread = self.found.string[self.found.end():]
        self.found = component.read_until(self.socket, f"(?s){pattern}".encode(), unread)
        return self.found[0].decode()

    def stanza(self):
        while "urn:xmpp:ping" in (stanza := self.until(r"<(message|presence|iq)\b.*?</\1>")):
            sender, number = (re.search(rf" {name}=(['\"].*?['\"])", stanza)[1] for name in ("from", "id"))
            self.send(f"<iq type='result' from='{self.domain}' to={sender} id={number}/>")
        return stanza


def is_refused(port, domain, secret, host="127.0.0.1"):
    try:
        Component(port, domain, secret, host).socket.close()
    except ConnectionError as error:
        return "<host-unknown" in str(error) or "<not-authorized" in str(error)
    return False


def exchange(a, b):
    """Numbered messages each way, pipelined, none lost, doubled or out of order."""
    for number in range(NUMBERED):
        a.message(b.domain, number)
        b.message(a.domain, number)
    for receiver in (a, b):
        for number in range(NUMBERED):
            stanza = receiver.stanza()
            assert f"<body>{number}</body>" in stanza and "type='error'" not in stanza, (number, stanza)
