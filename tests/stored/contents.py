"""Fills running nodes with all that their release stores, and notes in `expected` what they were given."""

import itertools
import shutil
from concurrent.futures import ThreadPoolExecutor

import joins
from nodes import (
    BOUNCES,
    DECLARED,
    EXCLUSIVE,
    GATEWAY,
    NOTICES,
    PLAIN,
    ROOMS,
    SENDER,
    SHORT_HOLD,
    STANDBY,
    has,
    wait_for,
)
from streams import MUC, SM, Instance, Rooms

CHURN = "churn"


def add_names(nodes, server, expected, tag):
    """Registers one name of each kind. `tag` keeps those of several calls apart."""
    release, first, last = nodes.release, nodes.names[0], nodes.names[-1]

    def connect(node, port, kind, *options):
        return Instance(node, port, f"{kind}-{tag}.test", *options).accepted()

    def connect_resumable(node, port, kind, attributes="resumption='1'"):
        instance = connect(node, port, kind, attributes, f"<enable xmlns='{SM}' resume='true'/>")
        token = instance.receive("enabled").get("id")
        expected["resumable"].append({"domain": instance.domain, "port": port, "header": attributes, "token": token})
        return instance

    if has(release, "resumption"):
        connect(last, STANDBY, "awaited")
        connect_resumable(last, PLAIN, "moved")
        nodes.change(last, f"cluster drain {last}")
        nodes.change(last, f"cluster undrain {last}")
        connect_resumable(first, SENDER, "resumable")
        connect_resumable(last, STANDBY, "leased", "resumption='1' command='1'").receive("run")
    for node in nodes.names:
        connect(node, PLAIN, "plain")
    Instance(first, PLAIN, f"prefix-{tag}", "is_subdomain='true'").accepted()
    connect(last, EXCLUSIVE, "exclusive")
    connect(first, PLAIN, "away").close()
    if has(release, "holds"):
        expected["away"].append(f"away-{tag}.test")
    if has(release, "replicas"):
        for node in (last, first, first):
            connect(node, STANDBY, "standby")
            connect(node, SENDER, "sender")
    if has(release, "uplinks"):
        gateway = Instance(first, PLAIN, GATEWAY).accepted()
        server.uplink(GATEWAY).send(f"<message from='user@server-{tag}.test' to='{GATEWAY}' id='{tag}'/>")
        gateway.receive("message", id=tag)
        gateway.close()
    if has(release, "marks"):
        expected["servers"].append(f"server-{tag}.test")
        connect(first, PLAIN, "released").close()
        wait_for("a release", lambda: nodes.run(first, f"components release released-{tag}.test").returncode == 0)
        expected["released"].append(f"released-{tag}.test")
    if has(release, "declaration marks") and nodes.is_cluster:
        expected["declared"] = [DECLARED]


def add_removed_member(nodes, expected):
    """The member is down when it is removed, so its directory still claims a place in the cluster."""
    name = f"n{4 + len(expected['removed'])}"
    nodes.start(name)
    nodes.wait_until_ready(name)
    nodes.kill(name)
    nodes.change("n1", f"cluster remove {name}")
    expected["removed"].append(name)


def add_entries(nodes, is_enough):
    """Lengthens the log by logging in and out."""
    def churn(node, number):
        for _ in range(5):
            instance = Instance(node, PLAIN, f"{CHURN}-{node}-{number}.test")
            if not instance.refusal:
                instance.close()

    clients = list(itertools.product(nodes.running, range(6)))
    with ThreadPoolExecutor(len(clients)) as pool:
        while not is_enough():
            list(pool.map(lambda client: churn(*client), clients))


def join(server, instance, user, password=None):
    """Returns once the instance has the join."""
    content = f"<password>{password}</password>" if password else ""
    occupant = f"{'locked' if password else 'open'}@{instance.domain}/{user.partition('@')[0]}"
    stanza = f"<presence from='{user}' to='{occupant}'><x xmlns='{MUC}'>{content}</x></presence>"
    server.uplink(instance.domain).send(stanza)
    instance.until(f"join of {user}", lambda: user in instance.joins)
    return {"to": occupant, "password": password}


def join_and_wait(server, instance, user, password=None):
    given = join(server, instance, user, password)
    wait_for(f"the room's response to {user}", lambda: any(one.get("to") == user for one in server.for_users))
    return given


def leave(server, instance, user):
    stanza = f"<presence type='unavailable' from='{user}' to='{instance.joins[user]['to']}'/>"
    server.uplink(instance.domain).send(stanza)
    instance.receive("presence", type="unavailable", **{"from": user})


def add_joins(nodes, server, expected):
    """One join in each phase, and one that has ended. The nodes must end before the replay times out (contract J3)."""
    phases = {f"{phase}-{nodes.release}@users.test/r": phase for phase in joins.PHASES.values()}
    requested, replayed, joined, refused = phases
    left = f"left-{nodes.release}@users.test/r"
    rooms = Rooms(nodes.names[0], STANDBY, ROOMS).accepted()
    expected["joins"][joined] = join_and_wait(server, rooms, joined, joins.PASSWORD)
    expected["joins"][replayed] = join_and_wait(server, rooms, replayed)
    rooms.close()
    rooms = Rooms(nodes.names[-1], STANDBY, ROOMS, ignores=[replayed, requested], refuses=[refused]).accepted()
    rooms.until("replay", lambda: rooms.joins.keys() >= expected["joins"].keys())
    join_and_wait(server, rooms, left)
    leave(server, rooms, left)
    join_and_wait(server, rooms, refused)
    # The end causes a rewrite, so only the next join adds a frame. A file with a notice is always rewritten.
    wait_until_saved(nodes, lambda file: refused in file["phases"] and file["ends"])
    expected["joins"][requested] = join(server, rooms, requested)
    wait_until_saved(nodes, lambda file: phases.items() <= file["phases"].items())


def wait_until_saved(nodes, condition):
    if has(nodes.release, "joins of a running node"):
        files = [nodes.directory / name / "joins" for name in nodes.names]
        wait_for("the saved joins", lambda: all(condition(joins.summary(file)) for file in files))


def add_unsent_stanzas(nodes, server, expected):
    """A notice and a waiting message, whose uplinks are down. A graceful stop saves the notice and the bounce."""
    node, user = nodes.names[0], "removed@users.test/r"
    Instance(node, PLAIN, BOUNCES).accepted().close()
    server.uplink(BOUNCES).send(f"<message from='sender@users.test/r' to='{BOUNCES}' id='unsent'><body/></message>")
    wait_for("a waiting message", lambda: nodes.query(node, f"components --domain {BOUNCES}")["waiting"])
    server.refuse(BOUNCES)
    rooms = Rooms(node, STANDBY, NOTICES).accepted()
    join_and_wait(server, rooms, user)
    server.refuse(NOTICES)
    rooms.close()
    rooms = Rooms(node, STANDBY, NOTICES, refuses=[user]).accepted()
    rooms.until("replay", lambda: user in rooms.joins)
    expected["notices"], expected["bounces"] = [user], ["unsent"]


def add_recent_notice(nodes, server, expected):
    """A notice that the server has got. A running node saves it for 40 seconds, in case the uplink has lost it."""
    rooms, user = Rooms(nodes.names[0], SHORT_HOLD, NOTICES).accepted(), "removed@users.test/r"
    join_and_wait(server, rooms, user)
    rooms.close()
    wait_until_saved(nodes, lambda file: file["notices"])
    expected["notices"] = [user]


def outdate_joins(nodes, server, expected):
    """Lets a user leave while the disk is full. The directory must be a small file system of its own."""
    rooms, data = Rooms("n1", STANDBY, ROOMS).accepted(), nodes.directory / "n1"
    users = [f"{name}@users.test/r" for name in ("stays", "leaves")]
    for user in users:
        join_and_wait(server, rooms, user)
    wait_until_saved(nodes, lambda file: file["phases"] == dict.fromkeys(users, "joined"))
    filler = nodes.directory / "filler"
    filler.write_bytes(bytes(shutil.disk_usage(data).free))
    # This join does not fit into the last block of the file.
    join_and_wait(server, rooms, "large@users.test/r", "x" * 5000)
    leave(server, rooms, users[1])
    wait_for("joins.outdated", (data / "joins.outdated").exists)
    nodes.kill("n1")
    filler.unlink()
    expected["notices"] = users[:1]
