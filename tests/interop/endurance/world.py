"""The deployment of `replicas` with steady traffic: starts it, breaks it, and waits for it to recover."""

import asyncio
import os
import pathlib
import signal
import time
import urllib.request
from collections.abc import Awaitable, Callable

from driver import irc, page, servers
from driver.report import expect
from replication import connectors, rooms
from replication.copies import Copies
from replication.deployment import HOST, NODES, SECRET, USERS, ZONES, LoopbackDeployment
from replication.gateway import Gateway
from replication.groups import REGISTRATION, Groups

from . import growth, network
from .history import IN_FLIGHT, Fault, Flow, History
from .people import Bot, IrcUser, Person, User

# The longest that any step of a recovery may take. Only something broken takes so long, even on a loaded machine.
RECOVERY_SECONDS = 120
# How long ngircd keeps the nickname of a silent client: its default PingTimeout and PongTimeout.
NICKNAME_SECONDS = 140
# The pause between a member's messages. biboumi passes on one a second for each user.
ROOM_PAUSE, DIRECT_PAUSE = 2.0, 0.25
# The pause in an IRC channel that has been silent for a while, so that biboumi soon gets through its backlog.
SLOW_PAUSE, SILENT_SECONDS = 6.0, 15


async def patiently(step: Callable[[], Awaitable[object]]) -> None:
    """Repeats `step` until it succeeds. Raises its last error when the time for recovery is over."""
    deadline = time.monotonic() + RECOVERY_SECONDS
    while True:
        try:
            await asyncio.wait_for(step(), RECOVERY_SECONDS)
            return
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
        await asyncio.sleep(1)


def is_running(pid: int) -> bool:
    try:
        return pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


class Conference(Copies):
    """Two copies of jabber-muc, as commands under `standby`. They share a spool, in which the room persists."""

    def __init__(self, deployment: LoopbackDeployment, route: str) -> None:
        super().__init__(deployment, route, f"rooms.{ZONES[route]}")
        self.room = f"lobby@{self.domain}"

    def start(self, copy: int) -> servers.Program:
        home = self.deployment.directory / f"{self.domain}-{copy}"
        spool = self.deployment.directory / self.domain
        for directory in (home, spool):
            directory.mkdir(exist_ok=True)
        line = page.changed(connectors.command(), {
            "irc.chat.example": self.domain,
            "biboumi /etc/biboumi/biboumi.cfg": f"/usr/sbin/mu-conference -c {home}/muc.xml"})
        address, port = connectors.address(self.deployment, line)
        (home / "muc.xml").write_text(
            rooms.CONFIG.format(domain=self.domain, address=address, port=port, secret=SECRET, home=spool, node=copy))
        return connectors.spawn(self.deployment, home.name, line)


class World:
    def __init__(self, deployment: LoopbackDeployment, ledger: History) -> None:
        self.deployment, self.ledger = deployment, ledger
        self.users = [User(ledger, name) for name in USERS[:3]]
        self.bots: list[Bot] = []
        self.gateways: dict[str, Gateway | Groups | Conference] = {}
        self.flows: dict[Flow, list[Person]] = {}
        self.listeners: list[asyncio.Task[None]] = []
        self.speakers: list[asyncio.Task[None]] = []
        # The process that should be running each gateway.
        self.commands: dict[str, int] = {}
        # slidge drops an occupant without a presence when a killed server's unconfirmed stanzas bounce. The nodes learn
        # that the session is gone only when the next slidge writes to it.
        self.has_stale_joins = False

    async def start(self) -> None:
        deployment = self.deployment
        network.create()
        await deployment.start()
        await asyncio.gather(*(user.log_in() for user in self.users))
        gateways = [*(Gateway(deployment, it) for it in ZONES), Groups(deployment, "uplink"),
                    Conference(deployment, "uplink")]
        await asyncio.gather(*map(self.add_gateway, gateways))
        for user, node, (route, zone) in zip(self.users, ("node1", "node3"), ZONES.items()):
            bot = Bot(self.ledger, f"bot.{zone}", connectors.start(deployment, f"bot.{zone}", connectors.rooms(node)))
            await patiently(bot.connect)
            self.bots.append(bot)
            flow = self.add_flow(bot.member.name, [user, bot], False, route)
            user.addresses[flow], bot.addresses[flow] = bot.endpoint.jid, f"{user.member.name}@{HOST}"
        flow = self.add_flow("the cluster", [*self.bots], False, None)
        for bot, other in zip(self.bots, reversed(self.bots)):
            bot.addresses[flow] = other.endpoint.jid
        conference = gateways[-1]
        await self.users[0].join(next(it for it in self.flows if it.name == conference.domain), conference.room)
        await rooms.configure(self.users[0].endpoint, conference.room, persistentroom="1")
        await self.join(list(self.flows))
        self.speakers = [asyncio.create_task(self.speak(flow)) for flow in self.flows]

    def add_flow(self, name: str, people: list[Person], is_room: bool, route: str | None) -> Flow:
        flow = Flow(name, tuple(it.member for it in people), is_room, route)
        self.flows[flow] = people
        return flow

    async def add_gateway(self, gateway: Gateway | Groups | Conference) -> None:
        self.gateways[gateway.domain] = gateway
        people: list[Person] = [*self.users]
        for copy, roles in enumerate([("active",), ("active", "standby")]):
            network.add_machine(self.deployment, f"{gateway.domain}-{copy}-connector")
            gateway.connectors[copy] = gateway.start(copy)
            await patiently(lambda roles=roles: self.deployment.instances(gateway.domain, *roles))
        await patiently(lambda: self.find_command(gateway))
        if isinstance(gateway, Gateway):
            witness = IrcUser(self.ledger, "witness")
            await witness.user.join(gateway.ircd)
            self.listeners.append(asyncio.create_task(witness.listen()))
            people.append(witness)
        if isinstance(gateway, Groups):
            for user in self.users:
                await patiently(lambda user=user: self.register(user, gateway))
        self.add_flow(gateway.domain, people, True, gateway.route)

    async def register(self, user: User, gateway: Groups) -> None:
        assert "Slidge has successfully started" in gateway.connectors[0].log.read_text(), "slidge has not started"
        request = user.endpoint.post("iq", gateway.domain, REGISTRATION, type="set")
        expect((await user.endpoint.expect_id("its registration", request)).get("type"), "result")

    async def join(self, flows: list[Flow]) -> None:
        await asyncio.gather(*(
            patiently(lambda user=user, flow=flow: user.join(flow, self.gateways[flow.name].room))
            for flow in flows if flow.is_room for user in self.users))

    async def speak(self, flow: Flow) -> None:
        while True:
            for person in self.flows[flow]:
                person.say(flow)
                await asyncio.sleep(self.pause(flow) / len(flow.members))

    def pause(self, flow: Flow) -> float:
        if self.is_irc(flow.name) and self.ledger.silent_pairs(flow, time.monotonic() - SILENT_SECONDS):
            return SLOW_PAUSE
        return ROOM_PAUSE if flow.is_room else DIRECT_PAUSE

    def is_irc(self, name: str) -> bool:
        return isinstance(self.gateways.get(name), Gateway)

    async def find_command(self, gateway: Copies) -> None:
        running = [(copy, pid) for copy in gateway.connectors for pid in gateway.pids(copy)[-1:] if is_running(pid)]
        assert len(running) == 1, f"{len(running)} copies of {gateway.domain} are running"
        [(gateway.active, self.commands[gateway.domain])] = running

    async def cause(self, fault: Fault) -> None:
        """Returns when the deployment has recovered."""
        await {"node": self.restart, "server": self.restart, "gateway": self.replace_gateway,
               "power": self.lose_power, "cluster": self.restart_cluster, "cut": self.cut}[fault.kind](fault)

    async def restart(self, fault: Fault) -> None:
        program = next(it for it in reversed(self.deployment.programs) if it.name == fault.target)
        await self.stop(program, fault)
        fault.exited = time.monotonic()
        await asyncio.sleep(fault.downtime)
        if fault.kind == "server":
            self.has_stale_joins = True
            self.deployment.spawn(program.name, *program.process.args)
            # Only the first bot has an uplink.
            await asyncio.gather(patiently(self.bots[0].follow_reset), *(patiently(it.log_in) for it in self.users))
            await self.join(list(self.flows))
            # Unlike biboumi, slidge and jabber-muc may exit when their stream ends.
            for gateway in (it for it in self.gateways.values() if not isinstance(it, Gateway)):
                await patiently(lambda gateway=gateway: self.find_command(gateway))
            await self.outlast_old_sessions()
        await patiently(self.deployment.start_nodes)
        fault.recovered = await self.recover()

    async def restart_cluster(self, fault: Fault) -> None:
        """No node starts before the last has exited, so none can hand its memory to another."""
        await asyncio.gather(*(self.stop(node, fault) for node in self.deployment.nodes.values()))
        fault.exited = time.monotonic()
        await asyncio.sleep(fault.downtime)
        await patiently(self.deployment.start_nodes)
        fault.recovered = await self.recover()

    async def replace_gateway(self, fault: Fault) -> None:
        gateway, pid = self.gateways[fault.target], self.commands[fault.target]
        if fault.is_kill:
            os.kill(pid, signal.SIGKILL)
        else:
            await self.stop(gateway.connectors[gateway.active], fault)
            gateway.connectors[gateway.active] = gateway.start(gateway.active)
        while is_running(pid):
            await asyncio.sleep(0.05)
        fault.exited = time.monotonic()
        self.has_stale_joins &= not isinstance(gateway, Groups)
        await patiently(lambda: self.find_command(gateway))
        await patiently(lambda: self.deployment.instances(gateway.domain, "active", "standby"))
        fault.recovered = await self.recover()

    async def lose_power(self, fault: Fault) -> None:
        """The machine stays off until the users are back, because its resets would free their nicknames early."""
        gateway = self.gateways[fault.target]
        copy, connector = gateway.active, gateway.connectors[gateway.active]
        network.power_off(self.deployment, connector)
        fault.exited = time.monotonic()
        self.has_stale_joins &= not isinstance(gateway, Groups)
        await patiently(lambda: self.find_command(gateway))
        if isinstance(gateway, Gateway):
            await self.rejoin_after_conflict(gateway)
        fault.recovered = await self.recover()
        await asyncio.to_thread(self.deployment.machines[connector.name].power_on)
        gateway.connectors[copy] = gateway.start(copy)
        await patiently(lambda: self.deployment.instances(gateway.domain, "active", "standby"))

    async def rejoin_after_conflict(self, gateway: Gateway) -> None:
        nicks = [it.member.name for it in self.users]
        await irc.wait_until_gone(gateway.ircd, nicks, NICKNAME_SECONDS + RECOVERY_SECONDS)
        if untold := [it.member.name for it in self.users if gateway.room not in it.removed_from]:
            self.ledger.fail("stranded user", f"{gateway.domain}: {', '.join(untold)} got no notice")
        await self.join([flow for flow in self.flows if flow.name == gateway.domain])

    async def cut(self, fault: Fault) -> None:
        with network.cut_from_server():
            await asyncio.sleep(fault.downtime)
        fault.recovered = await self.recover()

    async def outlast_old_sessions(self) -> None:
        """When the server bounces a message for a user's old session, biboumi removes the new one too, and says so."""
        for _ in range(2):
            since = time.monotonic()
            while self.is_silent(since) and time.monotonic() < since + RECOVERY_SECONDS / 2:
                await self.join([flow for flow in self.flows for user in self.users
                                 if user.addresses.get(flow) in user.removed_from][:1])
                await asyncio.sleep(0.25)

    def is_silent(self, since: float) -> bool:
        return any(self.ledger.silent_pairs(flow, since) for flow in self.flows)

    async def stop(self, program: servers.Program, fault: Fault) -> None:
        how = signal.SIGKILL if fault.is_kill else signal.SIGTERM
        [status] = await self.deployment.stop(program, how=how, seconds=RECOVERY_SECONDS)
        if not fault.is_kill and fault.kind != "server" and status != 0:
            self.ledger.fail("process", f"{program.name} ended with {status} after SIGTERM")

    async def recover(self) -> float:
        """Waits until every member hears every other without a backlog, and returns that time.

        Stranded users are reported, and then rejoin by hand so that the run can go on."""
        since = time.monotonic()
        while (now := time.monotonic()) < since + RECOVERY_SECONDS:
            if not self.is_silent(max(since, now - IN_FLIGHT)):
                return now
            await asyncio.sleep(0.25)
        await self.join(self.ledger.stranded(list(self.flows), now - RECOVERY_SECONDS / 2))
        return time.monotonic()

    async def check_processes(self) -> None:
        """Records whatever has ended without a fault, and replaces it where possible."""
        for program in self.deployment.exited():
            self.deployment.ended.append(program)
            self.ledger.fail("process", f"{program.name} exited with {program.process.returncode}")
        await patiently(self.deployment.start_nodes)
        for domain, gateway in self.gateways.items():
            if not is_running(self.commands[domain]):
                self.ledger.fail("process", f"the command of {domain} ended without a fault")
                await patiently(lambda gateway=gateway: self.find_command(gateway))
        for bot in self.bots:
            if not bot.is_connected:
                self.ledger.fail("process", f"the stream of {bot.member.name} ended: {bot.endpoint.ended}")
                await patiently(bot.connect)
        for task in self.listeners + self.speakers:
            if task.done():
                task.result()

    def sample(self, samples: growth.Growth) -> None:
        total = 0
        for program in self.deployment.programs:
            name, pid = program.name, program.process.pid
            if program.process.poll() is not None or not (name in NODES or name.endswith("-connector")):
                continue
            # File-backed pages are left out: the kernel loads and evicts the program's code as it likes.
            status = dict(line.split(":", 1) for line in pathlib.Path(f"/proc/{pid}/status").read_text().splitlines())
            memory = sum(int(status[key].split()[0]) for key in ("RssAnon", "VmSwap")) * 1024
            descriptors = len(os.listdir(f"/proc/{pid}/fd"))
            if name not in NODES:
                samples.add(growth.CONNECTOR_MEMORY, name, memory, pid)
                samples.add(growth.CONNECTOR_DESCRIPTORS, name, descriptors, pid)
                continue
            total += descriptors
            samples.add(growth.NODE_MEMORY, name, memory, pid)
            samples.add(growth.NODE_DESCRIPTORS, name, descriptors, pid)
            files = (self.deployment.directory / name).rglob("*")
            samples.add(growth.DATA_DIRECTORY, name, sum(it.stat().st_size for it in files))
            with urllib.request.urlopen(f"http://{NODES[name]}:7391/metrics", timeout=RECOVERY_SECONDS) as response:
                joins = response.read().decode().partition("\nswitchyard_room_joins ")[2].split()[0]
            if not self.has_stale_joins:
                samples.add(growth.ROOM_JOINS, name, int(float(joins)))
        samples.add(growth.CLUSTER_DESCRIPTORS, "the cluster", total)
