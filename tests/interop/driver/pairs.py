"""Pairs of components on bare sockets, so that a receiver that does not read buffers nothing in this process."""

import contextlib
import select
import selectors
import socket
import ssl
import threading
import time
from typing import NamedTuple

from .component import open_stream, read_until, send_handshake

TIMEOUT_SECONDS = 20
HANDSHAKES_AT_ONCE = 100
BURST_BYTES = 64 * 1024
LARGE_STANZA = 200 * 1024
WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class Listener(NamedTuple):
    address: tuple[str, int]
    tls: ssl.SSLContext | None


def connect(stack: contextlib.ExitStack, to: Listener, domains: list[str], buffer: int = 0) -> list[socket.socket]:
    """Connects components that `stack` closes. `buffer` is the size of their socket buffers, unless it is 0."""
    connections: list[socket.socket] = []
    for start in range(0, len(domains), HANDSHAKES_AT_ONCE):
        for domain in domains[start : start + HANDSHAKES_AT_ONCE]:
            connection = stack.enter_context(socket.socket())
            for option in (socket.SO_RCVBUF, socket.SO_SNDBUF) if buffer else ():
                connection.setsockopt(socket.SOL_SOCKET, option, buffer)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connection.settimeout(TIMEOUT_SECONDS)
            connection.connect(to.address)
            if to.tls:
                connection = stack.enter_context(to.tls.wrap_socket(connection, server_hostname="localhost"))
            open_stream(connection, domain)
            connections.append(connection)
        for connection in connections[start:]:
            send_handshake(connection, "secret")
        for connection in connections[start:]:
            read_until(connection, b"<handshake")
    for connection in connections:
        connection.setblocking(False)
    return connections


def stanzas(name: str, size: int, total: int) -> bytes:
    """Messages of `size` bytes within the pair `name`: as many as fit into `total` bytes, and at least one."""
    head, tail = f"<message from='from-{name}.example' to='to-{name}.example'><body>", "</body></message>"
    return (head.ljust(size - len(tail), "x") + tail).encode() * max(1, total // size)


class Flood:
    """Senders that each write to their own receiver. None of them reads."""

    def __init__(self, stack: contextlib.ExitStack, first: Listener, second: Listener, count: int, buffer: int) -> None:
        self.stack = stack
        connect(stack, second, [f"to-{number}.example" for number in range(count)], buffer)
        self.senders = connect(stack, first, [f"from-{number}.example" for number in range(count)], buffer)
        self.stop = threading.Event()

    def start(self, size: int, limit: int) -> None:
        """Writes stanzas of `size` bytes in the background, about `limit` bytes per sender."""
        thread = threading.Thread(target=self.write, args=(size, limit))
        thread.start()
        self.stack.callback(thread.join)
        self.stack.callback(self.stop.set)

    def write(self, size: int, limit: int) -> None:
        sent = [0] * len(self.senders)
        with selectors.DefaultSelector() as selector:
            for number, sender in enumerate(self.senders):
                selector.register(sender, selectors.EVENT_WRITE, number)
            while not self.stop.is_set():
                for key, _ in selector.select(0.1):
                    number = key.data
                    data = stanzas(str(number), size, BURST_BYTES)
                    try:
                        sent[number] += self.senders[number].send(data[sent[number] % len(data) :])
                    except WOULD_BLOCK:
                        continue
                    except OSError:
                        sent[number] = limit
                    if sent[number] >= limit:
                        selector.unregister(key.fileobj)


class Healthy:
    """A pair whose receiver reads. Every stanza must arrive."""

    def __init__(self, stack: contextlib.ExitStack, first: Listener, second: Listener, name: str) -> None:
        self.name = name
        (self.receiver,) = connect(stack, second, [f"to-{name}.example"])
        (self.sender,) = connect(stack, first, [f"from-{name}.example"])
        self.slowest = 0.0

    def run(self, seconds: float, size: int, pause: float = 0) -> float:
        """Sends one burst after another, and at least one. Returns the stanzas per second."""
        burst = stanzas(self.name, size, BURST_BYTES)
        start, bursts = time.monotonic(), 0
        while not bursts or time.monotonic() < start + seconds:
            began = time.monotonic()
            self.transfer(burst)
            self.slowest = max(self.slowest, time.monotonic() - began)
            bursts += 1
            time.sleep(pause)
        return bursts * burst.count(b"<message") / (time.monotonic() - start)

    def transfer(self, burst: bytes) -> None:
        unsent, missing = burst, burst.count(b">")
        poller = select.poll()
        poller.register(self.receiver, select.POLLIN)
        while missing:
            poller.register(self.sender, select.POLLIN | (select.POLLOUT if unsent else 0))
            if not (events := poller.poll(TIMEOUT_SECONDS * 1000)):
                raise TimeoutError(f"the {self.name} pair has stopped")
            for descriptor, event in events:
                with contextlib.suppress(*WOULD_BLOCK):
                    if descriptor == self.receiver.fileno():
                        if not (data := self.receiver.recv(1 << 20)):
                            raise ConnectionError(f"the {self.name} receiver was disconnected")
                        missing -= data.count(b">")
                    elif event == select.POLLOUT:
                        unsent = unsent[self.sender.send(unsent) :]
                    # A space is a keepalive.
                    elif not (reply := self.sender.recv(1 << 20)).isspace():
                        raise ConnectionError(f"the {self.name} sender got {reply[-300:]!r}")
