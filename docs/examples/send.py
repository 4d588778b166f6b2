"""Connects to a node of deploy/sample/ as a component, sends one message and prints the reply."""

import argparse
import asyncio
import pathlib
import sys

import slixmpp

SECRET_FILE = pathlib.Path(__file__).resolve().parents[2] / "deploy/sample/components.secret"
TIMEOUT_SECONDS = 20


async def send(to: slixmpp.JID, port: int, text: str) -> slixmpp.Message:
    secret = SECRET_FILE.read_text().strip()
    sender = slixmpp.ComponentXMPP("sender.example", secret, "127.0.0.1", port, fix_error_ns=True)
    sender.connect()
    await sender.wait_until("session_start", TIMEOUT_SECONDS)
    sender.send_message(mto=to, mfrom=sender.boundjid, mbody=text)
    reply = await sender.wait_until("message", TIMEOUT_SECONDS)
    await sender.disconnect()
    return reply


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("to", type=slixmpp.JID, help="the recipient's address")
    parser.add_argument("port", type=int, help="a node's component port")
    parser.add_argument("text", help="the body of the message")
    arguments = parser.parse_args()
    try:
        reply = asyncio.run(send(**vars(arguments)))
    except TimeoutError:
        sys.exit(f"no reply through port {arguments.port}: check that the node and the recipient are running")
    if reply["type"] == "error":
        sys.exit(f"{reply['error']['condition']}: {reply['error']['text']}")
    print(reply["body"])


if __name__ == "__main__":
    main()
