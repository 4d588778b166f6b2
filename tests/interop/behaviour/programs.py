"""Ordinary components that know nothing of Switchyard. Each notes what happens to it in a file.

    programs.py LIBRARY DOMAIN HOST PORT NOTES USER

The body of a message says how to handle it: `sleep SECONDS`, `write COUNT`, `load SECONDS`, `last SECONDS
COUNT`, or anything else for a reply.
"""

import asyncio
import functools
import os
import socket
import sys
import threading
import time
import xml.etree.ElementTree as ET

from driver.component import handshake, open_stream

LIBRARY, DOMAIN, HOST, PORT, NOTES, USER = sys.argv[1:]
SECRET = "secret"
MUC = "http://jabber.org/protocol/muc"


def note(event):
    with open(NOTES, "a") as notes:
        print(event, os.getpid(), file=notes)


def message(to, text):
    return f"<message from='{DOMAIN}' to='{to}'><body>{text}</body></message>"


@functools.cache
def load_state(seconds: float) -> None:
    """Blocks once in each run."""
    time.sleep(seconds)


def handle_message(sender, text, send):
    match text.split():
        case ["sleep", seconds]:
            time.sleep(float(seconds))
        case ["write", count]:
            for number in range(int(count) - 1):
                send(message(sender, number))
                time.sleep(0.05)
        case ["load", seconds]:
            load_state(float(seconds))
        case ["last", seconds, count]:
            time.sleep(float(seconds))
            for number in range(int(count)):
                send(message(sender, number))
            sys.exit()
    send(message(sender, text))


def crash():
    note("crashed")
    os._exit(1)


def handle_join(user, occupant, send):
    # It accepts that join once. Each replay crashes it.
    if occupant.endswith("/poison"):
        with open(NOTES) as notes:
            if "crashed" in notes.read():
                crash()
        threading.Timer(1, crash).start()
    if occupant.startswith("slow"):
        time.sleep(0.3)
    send(f"<presence from='{occupant}' to='{user}'><x xmlns='{MUC}#user'>"
         "<item affiliation='none' role='participant'/><status code='110'/></x></presence>")


def run_slixmpp():
    import slixmpp

    def on_message(stanza):
        handle_message(stanza["from"], stanza["body"], bot.send)

    async def on_message_later(stanza):
        if LIBRARY == "slixmpp-awaiting":
            await asyncio.sleep(1.5)
        on_message(stanza)

    bot = slixmpp.ComponentXMPP(DOMAIN, SECRET, HOST, int(PORT))
    bot.enable_direct_tls, bot.enable_plaintext = False, True
    bot.add_event_handler("message", on_message if LIBRARY == "slixmpp" else on_message_later)
    bot.add_event_handler("presence_available", lambda it: handle_join(it["from"], str(it["to"]), bot.send))
    bot.add_event_handler("session_start", lambda _: note("connected"))
    bot.connect()
    bot.loop.run_forever()


def run_twisted():
    from twisted.internet import reactor
    from twisted.words.protocols.jabber import component, xmlstream

    def on_login(stream):
        stream.addObserver("/message", lambda it: handle_message(it["from"], str(it.body), stream.send))
        stream.addObserver("/iq", lambda it: stream.send(xmlstream.toResponse(it, "result")))
        note("connected")

    factory = component.componentFactory(DOMAIN, SECRET)
    factory.addBootstrap(xmlstream.STREAM_AUTHD_EVENT, on_login)
    reactor.connectTCP(HOST, int(PORT), factory)
    reactor.run()


def elements(stream):
    """The stream's header, and then its children."""
    parser, depth = ET.XMLPullParser(("start", "end")), 0
    while data := stream.recv(65536):
        parser.feed(data)
        for event, element in parser.read_events():
            depth += 1 if event == "start" else -1
            if depth == 1:
                yield element


def run_socket():
    """`socket` handles one stanza after another, and `deaf` ignores iqs. `mirror` returns each stanza with its
    addresses swapped, `chatty` responds to an iq with a message, `brittle` exits on an iq, and `script-SECONDS-COUNT`
    reads nothing after its login."""
    stream = socket.create_connection((HOST, int(PORT)))

    def send(xml):
        stream.sendall(xml.encode())

    open_stream(stream, DOMAIN)
    incoming = elements(stream)
    send(handshake(next(incoming).get("id"), SECRET))
    assert next(incoming).tag.endswith("handshake")
    note("connected")
    if LIBRARY.startswith("script"):
        handle_message(USER, LIBRARY.replace("script", "last").replace("-", " "), send)
    for stanza in incoming:
        name, sender, to = stanza.tag.rpartition("}")[2], stanza.get("from"), stanza.get("to")
        note(name)
        if LIBRARY == "mirror":
            stanza.attrib |= {"from": to, "to": sender}
            send(ET.tostring(stanza, "unicode"))
        elif name == "message":
            handle_message(sender, stanza.findtext("{*}body"), send)
        elif name == "iq" and LIBRARY == "chatty":
            send(message(sender, "What?"))
        elif name == "iq" and LIBRARY == "brittle":
            crash()
        elif name == "iq" and LIBRARY != "deaf":
            send(f"<iq type='result' id='{stanza.get('id')}' from='{to}' to='{sender}'/>")


{"slixmpp": run_slixmpp, "twisted": run_twisted}.get(LIBRARY.partition("-")[0], run_socket)()
