"""A name server and an XMPP server that run in the test's own process, at addresses on the bridge."""

import asyncio
import re
import socket
import struct
import threading

from driver import machines, servers
from driver.component import ACCEPT, STREAMS, handshake

TYPE_A = 1
# A response that is authoritative, with recursion desired and available.
RESPONSE, NO_SUCH_NAME = 0x8580, 3
TTL = 1


def add_address(address: str) -> None:
    servers.run("ip", "address", "add", f"{address}/24", "dev", machines.BRIDGE)


class NameServer:
    """Serves A records. Unlike dnsmasq, it keeps the order of a name's addresses."""

    def __init__(self, address: str, records: dict[str, list[str]]) -> None:
        self.address, self.records = address, records
        add_address(address)
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind((address, 53))
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self) -> None:
        while True:
            query, client = self.socket.recvfrom(4096)
            self.socket.sendto(self.respond(query), client)

    def respond(self, query: bytes) -> bytes:
        labels, end = [], 12
        while length := query[end]:
            labels.append(query[end + 1:end + 1 + length].decode().lower())
            end += 1 + length
        name, (kind,) = ".".join(labels), struct.unpack_from("!H", query, end + 1)
        addresses = self.records.get(name, []) if kind == TYPE_A else []
        flags = RESPONSE if name in self.records else RESPONSE | NO_SUCH_NAME
        # 0xC00C points to the name in the question.
        answers = [struct.pack("!HHHIH", 0xC00C, TYPE_A, 1, TTL, 4) + socket.inet_aton(it) for it in addresses]
        return query[:2] + struct.pack("!5H", flags, 1, len(answers), 0, 0) + query[12:end + 5] + b"".join(answers)


class XmppServer:
    """Accepts components and returns their probes. It records what arrives, on its s2s port too."""

    COMPONENT_PORT, S2S_PORT = 5347, 5269

    def __init__(self, address: str, secret: str) -> None:
        self.address, self.secret, self.received = address, secret, b""
        self.writers: list[asyncio.StreamWriter] = []

    async def start(self) -> None:
        add_address(self.address)
        await asyncio.start_server(self.serve_component, self.address, self.COMPONENT_PORT)
        await asyncio.start_server(self.serve_s2s, self.address, self.S2S_PORT)

    async def serve_s2s(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        header = await reader.read(4096)
        self.received += header
        writer.close()

    async def serve_component(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.append(writer)
        try:
            await reader.readuntil(b"<stream:stream")
            writer.write(f"<stream:stream xmlns='{ACCEPT}' xmlns:stream='{STREAMS}' id='1'>".encode())
            await reader.readuntil(handshake("1", self.secret).encode())
            writer.write(b"<handshake/>")
            while tag := await reader.readuntil(b">"):
                self.received += tag
                if re.fullmatch(rb"\s*<message type='headline' [^>]*/>", tag):
                    writer.write(tag)
        except (asyncio.IncompleteReadError, ConnectionError, asyncio.CancelledError):
            writer.close()

    def hang_up(self) -> None:
        for writer in self.writers:
            writer.close()
