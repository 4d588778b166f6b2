"""The server is ejabberd, which keeps a dead node's connection beside the new one."""

import asyncio
import functools
import itertools
import sys
import time

from comparison.rooms import codes, join
from driver import servers
from driver.endpoints import Client, body, condition
from driver.report import expect
from replication import groups
from replication.deployment import HOST, SECRET

from . import restarts, server
from .chat import wait_until_none
from .deployment import ACCOUNTS, CONNECTOR_PORT, DOMAIN, GATEWAYS, PROSODY, USERS, GuideDeployment
from .trial import Scenario, Trial

DEBIAN = ["ejabberd", "libmagic1"]
CONFIG = f"""
hosts: ["{HOST}"]
listen:
  - {{port: 5222, ip: "{PROSODY}", module: ejabberd_c2s}}
  - port: 5347
    ip: "{PROSODY}"
    module: ejabberd_service
    global_routes: false
    hosts: {{"{DOMAIN}": {{password: "{SECRET}"}}}}
modules: {{mod_disco: {{}}, mod_ping: {{}}, mod_roster: {{}}}}
"""
ROOM = f"everyone@{DOMAIN}"
STARTED = "Slidge has successfully started"
# A loss needs three missing probes to show, and fifteen returned ones to end.
LOSS_SECONDS = 150


class EjabberdDeployment(GuideDeployment):
    def install_server(self) -> None:
        home = self.add_machine("server", PROSODY, "/var/lib/ejabberd")
        self.write("server/ejabberd.yml", CONFIG)
        self.write("server/ejabberdctl.cfg", "ERL_EPMD_ADDRESS=127.0.0.1\n")
        self.write("server/inetrc", "{lookup,[file,native]}.\n")
        servers.run("chown", "-R", "ejabberd", home)

    async def start_server(self) -> float:
        home = self.directory / "server"
        control = ["ejabberdctl", "--config-dir", home, "--logs", home, "--spool", home, "--node", "ejabberd@localhost"]
        program = self.spawn_on("server", "ejabberd", *control, "foreground")
        await asyncio.to_thread(servers.wait_for_port, PROSODY, 5347, program)
        listening = time.monotonic()
        for user in ACCOUNTS:
            await asyncio.to_thread(self.machines["server"].run, *control, "register", user, HOST, servers.PASSWORD)
        return listening


async def with_ejabberd(scenario: Scenario, trial: Trial) -> None:
    trial.use(EjabberdDeployment)
    await scenario(trial)


async def start_slidge(deployment: GuideDeployment) -> list[Client]:
    slidge = [
        sys.executable, "-P", str(groups.NETWORK), "--server", "127.0.0.1", "--port", str(CONNECTOR_PORT),
        "--jid", DOMAIN, "--secret", SECRET, "--home-dir", str(deployment.directory / "slidge"),
        "--user-jid-validator", f".*@{HOST}"]
    for machine, roles in zip(GATEWAYS, [("active",), ("active", "standby")]):
        deployment.start_gateway(machine, slidge, as_root=True)
        await deployment.instances(DOMAIN, *roles)
    await logged(deployment.connectors["gateway1"], STARTED)
    clients = [await deployment.log_in(name) for name in USERS]
    for client in clients:
        request = client.post("iq", DOMAIN, groups.REGISTRATION, type="set")
        expect(condition(await client.expect_id("its registration", request)), None)
        await enter(client)
    return clients


async def enter(client: Client) -> None:
    """slidge refuses a join until it has logged the user in."""
    while not await join(client, ROOM, "guest"):
        await asyncio.sleep(0.2)


async def logged(program: servers.Program, words: str, count: int = 1) -> None:
    await wait_until_none(lambda: [words] if program.log.read_text().count(words) < count else [],
                          f"line is missing from the log of {program.name}", LOSS_SECONDS)


async def all_talk(clients: list[Client], label: str) -> None:
    """Repeats a message from each user until all have read one."""
    for number in itertools.count():
        texts = {f"{label} {number} of {client.jid}": client for client in clients}
        for text, client in texts.items():
            client.post("message", ROOM, f"<body>{text}</body>", type="groupchat")
        await asyncio.sleep(2)
        deaf = [it for it in clients if texts.keys() - {body(s) for s in it.received if not condition(s)}]
        if not deaf:
            return
        assert number < 20, f"these do not hear everybody: {[it.jid for it in deaf]}"


async def stale_connection(trial: Trial) -> None:
    deployment = trial.deployment
    await deployment.install(3)
    await deployment.start_server()
    deployment.launch_nodes(deployment.node_names)
    await deployment.nodes_ready()
    clients = await start_slidge(deployment)
    await all_talk(clients, "before")
    [holder] = [name for name, node in deployment.nodes.items() if "Uplink is open" in node.log.read_text()]
    trial.note(f"gateway1 and {holder}, which has the uplink, lose power")
    for machine in ("gateway1", holder):
        deployment.machines[machine].power_off()
    del deployment.connectors["gateway1"]
    standby = deployment.connectors["gateway2"]
    await logged(standby, "Command connected")
    await trial.check("the loss is reported", wait_until_none(
        lambda: [] if any("is losing stanzas" in it.log.read_text() for it in deployment.nodes.values()) else [DOMAIN],
        "loss is not reported", LOSS_SECONDS))
    # slidge logs nobody in meanwhile, so the replays can run out of time.
    await asyncio.sleep(30)
    trial.note("the operator closes the stale connection")
    address = deployment.machines[holder].address
    deployment.machines["server"].run("ss", "-K", "dst", address, "sport", "=", ":5347")
    await trial.check("slidge is restarted when the loss has ended", logged(standby, "Command connected", 2))
    await logged(standby, STARTED)

    async def rejoin() -> None:
        told = [it for it in clients if any("333" in codes(stanza) for stanza in it.received)]
        for client in told:
            await enter(client)
        await all_talk(clients, "after")
    await trial.check("users talk, after rejoining only if they were told", rejoin())


SCENARIOS: dict[str, Scenario] = {
    f"ejabberd-{name}": functools.partial(with_ejabberd, scenario) for name, scenario in {
        "stale": stale_connection,
        "cut-50s": server.SCENARIOS["cut-50s"],
        "cut-85s": server.SCENARIOS["cut-85s"],
        "restart-all": restarts.SCENARIOS["restart-all"],
    }.items()
}
