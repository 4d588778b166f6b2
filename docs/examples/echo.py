"""An echo bot for the nodes of deploy/sample/. docs/guides/components.md has one that reconnects."""

import argparse
import asyncio
import pathlib

import slixmpp

SECRET_FILE = pathlib.Path(__file__).resolve().parents[2] / "deploy/sample/components.secret"


def echo(message: slixmpp.Message) -> None:
    if message["type"] != "error":
        message.reply("You said: " + message["body"]).send()


async def serve(domain: str, port: int) -> None:
    bot = slixmpp.ComponentXMPP(domain, SECRET_FILE.read_text().strip(), "127.0.0.1", port)
    bot.add_event_handler("message", echo)
    bot.add_event_handler("connection_failed", print)
    bot.add_event_handler("stream_error", lambda error: print(error["condition"], error["text"]))
    bot.connect()
    await bot.disconnected


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("domain", help="the bot's domain")
    parser.add_argument("port", type=int, help="a node's component port")
    asyncio.run(serve(**vars(parser.parse_args())))
