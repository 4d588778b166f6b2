"""The components by which a deployment is tried."""

import hashlib
import re
import socket
import time

from .checks import PATIENCE

SECRET = "change-me"
NUMBERED = 1000


class Component:
    """An XEP-0114 component over a raw socket."""

    def __init__(self, port, domain, secret=SECRET, host="127.0.0.1"):
        self.domain = domain
        self.socket = socket.create_connection((host, port), timeout=PATIENCE)
        self.received = ""
        self.send("<stream:stream xmlns='jabber:component:accept' "
                  f"xmlns:stream='http://etherx.jabber.org/streams' to='{domain}'>")
        stream_id = self.until(r"<stream:stream[^>]*?\bid=['\"]([^'\"]+)['\"][^>]*>")[1]
        digest = hashlib.sha1((stream_id + secret).encode()).hexdigest()
        self.send(f"<handshake>{digest}</handshake>")
        self.until(r"<handshake\s*/>")

    def send(self, text):
        self.socket.sendall(text.encode())

    def message(self, to, number):
        self.send(f"<message from='{self.domain}' to='{to}' id='{number}'><body>{number}</body></message>")

    def until(self, pattern):
        """Reads until the pattern is found. What came before it is dropped."""
        deadline = time.monotonic() + PATIENCE
        while not (found := re.search(pattern, self.received, re.DOTALL)):
            self.socket.settimeout(max(0.01, deadline - time.monotonic()))
            chunk = self.socket.recv(65536)
            if not chunk:
                raise EOFError(f"{self.domain}: the stream ended before {pattern}: {self.received}")
            self.received += chunk.decode("utf-8", "surrogateescape")
        self.received = self.received[found.end():]
        return found

    def stanza(self):
        return self.until(r"<(message|presence|iq)\b.*?</\1>")[0]


def exchange(a, b):
    """Numbered messages each way, pipelined, none lost, doubled or out of order."""
    for number in range(NUMBERED):
        a.message(b.domain, number)
        b.message(a.domain, number)
    for receiver in (a, b):
        for number in range(NUMBERED):
            stanza = receiver.stanza()
            assert f"<body>{number}</body>" in stanza and "type='error'" not in stanza, (number, stanza)
