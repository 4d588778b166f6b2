"""One node half works: it has no descriptors left, an expired certificate, or only a part of its network."""

import datetime
import functools

from driver import machines, page, servers

from . import placement
from .deployment import CONFIG, GATEWAYS, GuideDeployment
from .trial import Scenario, Trial

UPLINK_PORT, PEER_PORT, LISTENER_PORT = 5347, 7371, 8888
DAY = 86400
CA_CONFIG = """[ca]
default_ca = own
[own]
database = index.txt
new_certs_dir = .
certificate = ca.pem
private_key = ca.key
default_md = sha256
rand_serial = yes
unique_subject = no
copy_extensions = copy
policy = names
[names]
commonName = supplied
"""


class OwnCaDeployment(GuideDeployment):
    """Each node has a certificate file for its peer port and one for its listener, named after the port."""

    async def encrypt(self) -> None:
        servers.Authority(self.directory / "workstation")
        self.append("workstation", "ca.cnf", CA_CONFIG)
        self.append("workstation", "index.txt", "")
        self.copy("ca.pem", "workstation", GATEWAYS)
        for name in self.node_names:
            self.append(name, "/etc/switchyard/ca.pem", self.file("workstation", "ca.pem").read_text())
            config = self.file(name, CONFIG)
            tls = f'tls = {{ certfile = "{PEER_PORT}.pem", cacertfile = "ca.pem" }}'
            changes = {'secret_file = "cluster.secret"': tls, 'certificate_names = ["cluster.internal"]\n': ""}
            config.write_text(page.changed(config.read_text(), changes))
            self.append(name, CONFIG, f'tls = {{ certfile = "{LISTENER_PORT}.pem", verify_mode = "none" }}\n')
            for port in (PEER_PORT, LISTENER_PORT):
                await self.issue(name, port, 90 * DAY)

    async def issue(self, node: str, port: int, seconds: int) -> None:
        end = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=seconds)
        await self.follow("workstation", (
            f"openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={node} "
            f"-addext subjectAltName=DNS:{node},DNS:{node}.internal,DNS:cluster.internal -keyout new.key -out new.csr\n"
            f"openssl ca -batch -notext -config ca.cnf -enddate {end:%y%m%d%H%M%SZ} -in new.csr -out new.pem\n"
            "cat new.key >> new.pem\n"
            f"install -m 640 -g switchyard new.pem {self.file(node, f'/etc/switchyard/{port}.pem')}"))


def reset_connections(trial: Trial, node: str, *ports: int) -> None:
    trial.note(f"the connections of {node} on {ports} are reset")
    selection = " or ".join(f"sport = :{port} or dport = :{port}" for port in ports)
    closed = trial.deployment.machines[node].run("ss", "-HKtn", "state", "established", selection)
    assert "SOCK_DESTROY" not in closed, closed


async def is_reported(deployment: GuideDeployment, node: str, *words: str) -> None:
    log = deployment.nodes[node].log.read_text().lower()
    assert any(word in log for word in words), f"its log has none of {words}"
    for name in placement.others(node):
        status = await deployment.output(name, "switchyard", "status")
        assert node in status, f"{name} does not report it: {status}"


async def no_descriptors(trial: Trial, ports: tuple[int, ...], together: bool) -> None:
    deployment = trial.deployment
    node = (await placement.start(trial, "uplink", together))["uplink"]
    running, pid = deployment.biboumis(), deployment.nodes[node].process.pid
    # A user may change the soft limits of its own processes.
    prlimit = functools.partial(servers.run, "prlimit", f"--pid={pid}", user="switchyard", group="switchyard")
    limit = int(prlimit("--nofile", "--output=SOFT", "--noheadings"))
    trial.note(f"{node} has no descriptors left")
    prlimit("--nofile=3:")
    await trial.check_service(10)
    reset_connections(trial, node, *ports)
    await trial.check_service(45, is_lossless=False)
    await trial.check("the gateway has kept running", trial.same_gateway(running))
    await trial.check("the fault is reported", is_reported(deployment, node, "descriptor", "open files"))
    await trial.check_takeover()
    trial.note("it has descriptors again")
    prlimit(f"--nofile={limit}:")
    await trial.check("the node returns", trial.all_is_well())
    await trial.check_no_harm()


async def expired_certificate(trial: Trial, port: int) -> None:
    deployment = trial.use(OwnCaDeployment)
    node = (await placement.start(trial, connectors_on="uplink"))["uplink"]
    running = deployment.biboumis()
    trial.note(f"the certificate of {node} for port {port} expires in 10 s")
    await deployment.issue(node, port, 10)
    await deployment.reload(node)
    await trial.check_service(15)
    reset_connections(trial, node, port)
    await trial.check_service(40, is_lossless=False)
    await trial.check("the gateway has kept running", trial.same_gateway(running))
    await trial.check("the fault is reported", is_reported(deployment, node, "expired"))
    await trial.check_takeover()
    trial.note("the certificate is renewed")
    await deployment.issue(node, port, 90 * DAY)
    await trial.check("the node returns", trial.all_is_well())
    await trial.check_no_harm()


async def partial_network(trial: Trial, unreachable: str) -> None:
    """The node with the uplink and the connectors cannot reach the machines whose names begin with `unreachable`."""
    deployment = trial.deployment
    node = (await placement.start(trial, connectors_on="uplink"))["uplink"]
    running = deployment.biboumis()
    others = [it for name, it in deployment.machines.items() if name.startswith(unreachable) and name != node]
    began = trial.note(f"{node} cannot reach any {unreachable}")
    machines.cut(deployment.machines[node], others)
    await trial.check_service(60, is_lossless=False)
    if unreachable == "server":
        trial.excuse_gap(trial.monitor.queries.longest_silence(began))
    await trial.check("the gateway has kept running", trial.same_gateway(running))
    await trial.check_takeover()
    machines.heal()
    await trial.check("the node returns", trial.all_is_well())
    await trial.check_no_harm()


SCENARIOS: dict[str, Scenario] = {
    "descriptors-uplink": functools.partial(no_descriptors, ports=(UPLINK_PORT,), together=False),
    "descriptors-leader": functools.partial(no_descriptors, ports=(UPLINK_PORT, LISTENER_PORT), together=True),
    "expired-peer": functools.partial(expired_certificate, port=PEER_PORT),
    "expired-listener": functools.partial(expired_certificate, port=LISTENER_PORT),
    "partial-server": functools.partial(partial_network, unreachable="server"),
    "partial-peers": functools.partial(partial_network, unreachable="node"),
    "partial-gateways": functools.partial(partial_network, unreachable="gateway"),
}
