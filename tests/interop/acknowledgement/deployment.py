"""Prosody on a machine of its own, with the component of the gateway guide and a room service."""

import asyncio
import pathlib
import shutil
import xml.etree.ElementTree as ET

from conditions.deployment import SECRET, Deployment
from driver import machines, page, servers
from driver.endpoints import Client, Endpoint, kind
from driver.machines import Machine

DEBIAN = ["prosody", "ejabberd", "lua-sec", "lua-unbound", "openssl", *machines.DEBIAN]
MODULE = page.DOCS.parent / "deploy/prosody/mod_switchyard.lua"
PROTOCOL, SM = "urn:switchyard:uplink:0", "urn:xmpp:sm:3"
HOST, DOMAIN, ROOMS = "chat.example", "irc.chat.example", "rooms.chat.example"
# A component without the module.
PLAIN = "plain.chat.example"
PROSODY = "10.0.0.40"
OPTIONS = f'component_interfaces = {{ "{PROSODY}" }}\nallow_unencrypted_plain_auth = true\n'
OTHER_COMPONENTS = f"""
Component "{PLAIN}"
    component_secret = "{SECRET}"
Component "{ROOMS}" "muc"
    muc_room_locking = false
"""
EJABBERD = f"""
hosts: ["{HOST}"]
listen:
  - {{port: 5222, ip: "{PROSODY}", module: ejabberd_c2s}}
"""


class ProsodyDeployment(Deployment):
    def __init__(self, directory: pathlib.Path, binary: str) -> None:
        super().__init__(directory, binary, has_faults=True)
        self.server = Machine("server", PROSODY)
        self.config = directory / "prosody.cfg.lua"

    async def start_prosody(self, has_module: bool = True) -> None:
        servers.Authority(self.directory).issue(HOST)
        shutil.copy(MODULE, self.directory)
        base = servers.PROSODY.format(dir=self.directory, domain=HOST, address=PROSODY, secure="false")
        base = page.changed(base, {'"roster"': '"admin_shell", "roster"'})
        component = page.changed(page.sample("Prepare Prosody", "lua", page.GATEWAY), {"SECRET": SECRET})
        if not has_module:
            component = page.changed(component, {'"switchyard"': ""})
        self.config.write_text(OPTIONS + base + component + OTHER_COMPONENTS)
        (self.directory / "data").mkdir()
        self.prosodyctl("register", "romeo", HOST, servers.PASSWORD)
        self.prosody = self.spawn("prosody", *self.server.command("prosody", "--config", self.config, "-F"))
        for port in (5347, 5222):
            await asyncio.to_thread(servers.wait_for_port, PROSODY, port, self.prosody)

    async def start_ejabberd(self) -> None:
        """Runs ejabberd in Prosody's place, by the uplink guide."""
        home = self.directory / "ejabberd"
        for folder, path in (("home", "/var/lib/ejabberd"), ("sysctl", "/etc/sysctl.d")):
            (home / folder).mkdir(parents=True)
            self.server.run("mount", "--bind", home / folder, path)
        self.server.run("sh", "-ec", page.sample("Set up an uplink", "sh", page.UPLINKS, skip=1))
        listener = page.changed(page.sample("Set up an uplink", "yaml", page.UPLINKS), {
            "10.0.0.21": PROSODY, "gateway.chat.example": DOMAIN, "SECRET": SECRET})
        (home / "ejabberd.yml").write_text(EJABBERD + listener)
        (home / "ejabberdctl.cfg").write_text("ERL_EPMD_ADDRESS=127.0.0.1\n")
        (home / "inetrc").write_text("{lookup,[file,native]}.\n")
        self.directory.chmod(0o755)
        servers.run("chown", "-R", "ejabberd", home)
        control = ["ejabberdctl", "--config-dir", home, "--logs", home, "--spool", home, "--node", "ejabberd@localhost"]
        program = self.spawn("ejabberd", *self.server.command(*control, "foreground"))
        for port in (5347, 5222):
            await asyncio.to_thread(servers.wait_for_port, PROSODY, port, program)
        await asyncio.to_thread(self.server.run, *control, "register", "romeo", HOST, servers.PASSWORD)

    def prosodyctl(self, *arguments: str) -> str:
        return self.server.run("prosodyctl", "--config", self.config, *arguments)

    def check_prosody_log(self) -> None:
        log = self.prosody.log.read_text()
        assert "Traceback" not in log, log[log.find("Traceback"):][:1500]


async def user() -> Client:
    """A new session of the only account."""
    client = Client(HOST)
    await client.log_in(PROSODY, "romeo")
    return client


class MockNode(Endpoint):
    """Connects to Prosody as a node does, and acknowledges only when it is told to."""

    def __init__(self, domain: str = DOMAIN, announces: bool = True) -> None:
        super().__init__(domain)
        self.announces = announces
        self.response: ET.Element | None = None
        self.requests = 0

    async def log_in(self) -> "MockNode":
        await self.connect((PROSODY, 5347), SECRET)
        return self

    def send(self, xml: str) -> None:
        if self.announces and xml.startswith("<handshake>"):
            xml = xml.replace("<handshake", f"<handshake acks='{PROTOCOL}'", 1)
        super().send(xml)

    def take(self, stanza: ET.Element) -> None:
        if stanza.tag == f"{{{SM}}}r":
            self.requests += 1
        elif kind(stanza) == "handshake":
            self.response = stanza
            self.unclaimed.append(stanza)
        else:
            super().take(stanza)

    def acknowledge(self) -> None:
        self.send(f"<a xmlns='{SM}' h='{len(self.received)}'/>")

    async def sync(self) -> None:
        """Waits until Prosody has handled what was sent, by a probe like those of a node."""
        await self.expect_id("its probe", self.post("message", self.domain, sender=self.domain, type="headline"))
