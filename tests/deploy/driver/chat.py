"""Prosody and ngircd for the gateway examples, and a user of each who chat through biboumi."""

import platform
import re
import select
import socket
import tempfile
import time

from . import manual, tools
from .checks import PATIENCE, Skip, command, eventually, succeeds
from .shared import ledger

IMAGE = "switchyard-test-chat:2"
PROSODY = """run_as_root = true
log = { info = "*console" }
modules_enabled = { "saslauth", "disco", "ping" }
modules_disabled = { "s2s" }
c2s_require_encryption = false
component_interfaces = { "*" }
VirtualHost "chat.example"
    authentication = "anonymous"
"""
POSTGRES_PASSWORD = "secret-of-the-administrator"
POSTGRES = f"""echo 'hostssl all all all scram-sha-256' | tee -a /etc/postgresql/*/main/pg_hba.conf
pg_conftool set listen_addresses '*'; service postgresql start
runuser -u postgres -- psql -c "ALTER USER postgres PASSWORD '{POSTGRES_PASSWORD}'"
"""
NGIRCD = """[Global]
Name = irc.test.example
Info = -
[Limits]
MaxPenaltyTime = 0
PingTimeout = 3600
[Options]
DNS = no
Ident = no
PAM = no
"""


def image():
    """Debian with biboumi, both chat servers and PostgreSQL, but without Switchyard. It is kept for the next run."""
    if not succeeds("docker", "image", "inspect", IMAGE):
        system = platform.freedesktop_os_release()
        if system["ID"] != "debian":
            raise Skip("this machine does not run Debian")
        tools.from_debian("mmdebstrap")
        with tempfile.TemporaryDirectory() as scratch:
            command("mmdebstrap", "--quiet", "--variant=essential", "--include=biboumi,ngircd,postgresql,prosody",
                    '--customize-hook=chroot "$1" install -d -o _biboumi /var/lib/biboumi',
                    system["VERSION_CODENAME"], f"{scratch}/root.tar")
            command("docker", "import", "--change=USER _biboumi", "--change=ENV PATH=/usr/sbin:/usr/bin",
                    f"{scratch}/root.tar", IMAGE)
    return IMAGE


def servers(secret, first=""):
    """The command that runs the script `first` and then both chat servers in the image, as root."""
    component = manual.changed(manual.sample("Prepare Prosody", "lua", manual.GATEWAY), {"SECRET": secret})
    script = 'echo "$1" >/etc/prosody/prosody.cfg.lua; echo "$2" >/etc/ngircd/ngircd.conf; ngircd; exec prosody -F'
    return ["sh", "-ec", first + script, "-", PROSODY + component[component.index('Component "'):], NGIRCD]


def prepare_gateway(directory):
    """Returns the component's secret."""
    command("bash", "-ec", manual.sample("Prepare the gateway", "sh", manual.CONTAINERS), cwd=directory, umask=0o022)
    for name in ("irc.secret", "biboumi.cfg"):
        assert (directory / name).stat().st_mode & 0o077 == 0, f"others can read {name}"
    return (directory / "irc.secret").read_text().strip()


class Stream:
    """A connection that keeps all that it has received."""

    def __init__(self, host, port):
        self.socket, self.received = socket.create_connection((host, port), PATIENCE), ""

    def send(self, text):
        self.socket.sendall(text.encode())

    def find(self, pattern):
        while select.select([self.socket], [], [], 0)[0]:
            chunk = self.socket.recv(65536)
            assert chunk, f"the connection ended after {self.received[-1000:]}"
            self.received += chunk.decode(errors="replace")
        return re.findall(pattern, self.received)

    def ask(self, text, pattern):
        self.send(text)
        eventually(pattern, lambda: self.find(pattern))


class Chat:
    """The XMPP user joins the channel only once."""

    def __init__(self, host):
        self.irc, self.user, self.room = Stream(host, 6667), Stream(host, 5222), f"#tea%{host}@irc.chat.example"
        self.ledger, self.arrivals = ledger.Ledger(), 0
        self.irc.ask("NICK witness\r\nUSER witness 0 * :-\r\nJOIN #tea\r\n", " 366 ")
        header = ("<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' "
                  "to='chat.example' version='1.0'>")
        self.user.ask(header, "ANONYMOUS")
        self.user.ask("<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='ANONYMOUS'/>", "<success")
        self.user.ask(header, "xmpp-bind")
        self.user.ask("<iq type='set' id='bind'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>", "<jid>")
        self.user.ask(f"<presence to='{self.room}/user'><x xmlns='http://jabber.org/protocol/muc'/></presence>",
                      "code='110'")

    def update(self):
        """Reports what has become of the user's messages to the ledger."""
        for number in self.irc.find(r"xmpp-(\d+)\.")[self.arrivals:]:
            self.ledger.receive(number, "witness")
            self.arrivals += 1
        for tag in self.user.find("<message[^>]*type='error'[^>]*>"):
            self.ledger.bounce(re.search(r"id='(\d+)'", tag)[1], "user", "an error")

    def check_archive(self):
        """The gateway's database has each IRC line that the user has read."""
        read, start = set(self.user.find(r"irc-\d+\.")), len(self.user.received)
        self.user.ask(f"<iq type='set' id='archive{start}' to='{self.room}'><query xmlns='urn:xmpp:mam:2'/></iq>",
                      f"archive{start}")
        archived = {line for result in re.findall("(?s)<result .*?</result>", self.user.received[start:])
                    for line in re.findall(r"irc-\d+\.", result)}
        assert read and read <= archived, f"the archive lacks {sorted(read - archived)}"

    def talk(self):
        """Both write once a second until each has read the other. Each of the user's messages arrives or bounces."""
        began, sent = time.monotonic(), {}
        while not (sent.keys() & self.ledger.heard["witness"] and sent.keys() & self.user.find(r"irc-(\d+)\.")):
            assert time.monotonic() < began + PATIENCE, f"the chat has stopped: {self.user.received[-1500:]}"
            number = str(len(self.ledger.messages))
            sent[number] = self.ledger.send(number, "user", ["witness"])
            self.user.send(f"<message to='{self.room}' type='groupchat' id='{number}'>"
                           f"<body>xmpp-{number}.</body></message>")
            self.irc.send(f"PRIVMSG #tea :irc-{number}.\r\n")
            time.sleep(1)
            self.update()
        pause = time.monotonic() - began

        def is_settled():
            self.update()
            return all(message.reached or message.bounce for message in sent.values())
        eventually("each message or its bounce", is_settled)
        tally = self.ledger.check(sent.values(), ledger.MAY_BOUNCE)
        assert not self.user.find("type='unavailable'"), f"the user saw a departure: {self.user.received[-1500:]}"
        return f"after {pause:.0f} s, with {tally.bounces.total()} of {len(sent)} messages bounced"
