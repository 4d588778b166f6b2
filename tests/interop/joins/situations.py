"""What can happen to the rooms of a gateway, and the outcome that section J of the contract requires.

Each situation is named after its function. Its docstring is the line that the run prints."""

import asyncio
import signal
import time
from collections.abc import Awaitable, Callable

from comparison.topology import NODES, PROSODY
from driver.endpoints import IDS, body, eventually
from driver.report import PATIENCE, expect

from .scene import ACCOUNTS, DIRECT, Scene, User
from .service import MUC, POISON

Situation = Callable[[Scene], Awaitable[None]]
SITUATIONS: dict[str, Situation] = {}
# The times of contract J4 and J5, and the default `hold` of a declared component.
CONTACT_SECONDS, BOUNCE_SECONDS, REPLAY_SECONDS, PENALTY_SECONDS, HOLD_SECONDS = 3, 5, 30, 10, 15
CROWD = 20_000


def situation(play: Situation) -> Situation:
    SITUATIONS[play.__name__.replace("_", "-")] = play
    return play


async def replayed_once(scene: Scene, *users: User) -> None:
    await scene.all_stay(*users)
    await scene.linger(REPLAY_SECONDS + 5)
    scene.require("the replays", scene.replays(), list(map(repr, users)))
    await scene.all_stay(*users)


async def left_alone(scene: Scene, *users: User) -> None:
    await scene.all_stay(*users)
    await scene.linger(REPLAY_SECONDS + 5)
    scene.require("the presence that the room got", [it.attrib for it in scene.presences()], [])
    await scene.all_stay(*users)


@situation
async def forgotten(scene: Scene) -> None:
    """a room that forgot its occupants gets one replay each, with their status and without history"""
    ben, anna, cleo = await scene.enter("ben", "anna", "cleo")
    await scene.leave(cleo)
    anna.post("presence", anna.inside[scene.room], "<show>dnd</show>")
    ben.post("presence", f"{scene.room}/benjamin")
    await scene.wait("ben is renamed", lambda: ben.inside[scene.room].endswith("/benjamin"))
    await scene.all_stay(ben, anna)
    scene.stop()

    async def is_away() -> None:
        expect(await scene.deployment.rows(scene.service.domain), [])
    await eventually(is_away)
    letter = anna.write(scene.room)
    await scene.start()
    await scene.promise("the message that has waited arrives", lambda: letter.is_reflected)
    await replayed_once(scene, ben, anna)
    scene.require("the nicknames and statuses", [(it.get("to"), it.findtext("{*}show")) for it in scene.presences()],
                  [(f"{scene.room}/benjamin", None), (f"{scene.room}/anna", "dnd")])
    scene.require("the history", [body(it) for it in anna.received if it.find("{*}delay") is not None], [])


@situation
async def kept(scene: Scene) -> None:
    """a room that kept its occupants gets no presence, even with a password or an unannounced change of nickname"""
    vars(scene.habits).update(keeps="occupants", announces_renames=False)
    anna, ben = await scene.enter("anna", "ben", password="sesame")
    ben.post("presence", f"{scene.room}/benjamin")
    await scene.wait("ben is renamed", lambda: ben.inside[scene.room].endswith("/benjamin"))
    await scene.replace()
    await left_alone(scene, anna, ben)
    scene.require("the iqs that users got", [it.attrib for user in (anna, ben) for it in user.received
                                             if it.tag.endswith("}iq") and it.get("from")], [])


@situation
async def forwarded_pings(scene: Scene) -> None:
    """a room that kept its occupants gets no presence, although it forwards self-pings to a sleeping client"""
    vars(scene.habits).update(keeps="occupants", iqs="forward")
    anna, ben = await scene.enter("anna", "ben", password="sesame")
    ben.is_asleep = True
    await scene.replace()
    await left_alone(scene, anna, ben)


async def careless_iqs(scene: Scene, habit: str) -> None:
    scene.habits.iqs = habit
    users = await scene.enter("anna", "ben")
    await scene.replace()
    await replayed_once(scene, *users)


@situation
async def results(scene: Scene) -> None:
    """a service that returns a result for every iq gets replays"""
    await careless_iqs(scene, "result")


@situation
async def deaf(scene: Scene) -> None:
    """a service that ignores every iq gets replays"""
    await careless_iqs(scene, "ignore")


@situation
async def refusals(scene: Scene) -> None:
    """a service that refuses every iq gets replays"""
    await careless_iqs(scene, "refuse")


async def lost_room(scene: Scene, **habits: object) -> None:
    """The creator has banned cleo and left. After the takeover, cleo tries again, and the others write."""
    vars(scene.habits).update(keeps="nothing", **habits)
    anna, *others = await scene.enter("anna", "ben", "dirk")
    scene.state.affiliations["cleo"] = "outcast"
    await scene.leave(anna)
    await scene.replace()
    await scene.all_are_told(*others, most=1 + max(scene.habits.join_seconds.values(), default=0))
    scene.counted["new owners"] = len(scene.state.affiliations) if scene.room in scene.service.rooms else 0
    [cleo] = await scene.log_in("cleo")
    await scene.join(cleo)
    letters = {text: user.write(scene.room, text) for user, text in zip(others, IDS)}
    await scene.wait("the others' messages arrive or bounce",
                     lambda: all(it.is_reflected or it.bounce for it in letters.values()))
    scene.counted["messages that a banned user reads"] = sum(map(cleo.has_read, letters))


@situation
async def gone(scene: Scene) -> None:
    """the occupants of a temporary room with a ban are told that it is gone, and nobody becomes its owner"""
    await lost_room(scene)
    scene.require("the replays", scene.replays(), ["cleo"])


@situation
async def recreated(scene: Scene) -> None:
    """everybody is told if only status 201 shows that the room was gone"""
    await lost_room(scene, iqs="ignore")


@situation
async def operator(scene: Scene) -> None:
    """everybody is told if a replay makes a participant the operator of a channel"""
    await lost_room(scene, is_irc=True)


@situation
async def slow_operator(scene: Scene) -> None:
    """the users of a re-created channel stay out, although the gateway ignores a leave while it connects"""
    await lost_room(scene, is_irc=True, join_seconds={"ben": 0.5, "dirk": 2})


@situation
async def promoted(scene: Scene) -> None:
    """the replay of an operator whose promotion had no status 110 ends nothing"""
    scene.habits.is_irc = True
    anna, ben = await scene.enter("anna", "ben")
    scene.service.promote(scene.state, ben.jid, "admin")
    await scene.all_stay(anna, ben)
    await scene.replace()
    await replayed_once(scene, anna, ben)


@situation
async def password(scene: Scene) -> None:
    """a room's password is in no data directory, and its occupants are told if it has forgotten them"""
    secret, last = f"sesame-{scene.route}", f"last@{scene.service.domain}"
    anna, ben = await scene.enter("anna", "ben", password=secret)
    ben.post("presence", ben.inside[scene.room], "<show>away</show>")
    await scene.join(anna, last, password="")
    await scene.promise("every node saves the joins", lambda: scene.saved_copies(last) >= len(NODES))
    scene.require("the files with the password", scene.files_with(secret), [])
    await scene.replace()
    await scene.all_are_told(anna, ben)
    await scene.promise("a join with an empty password is replayed", lambda: scene.is_in(anna, last))
    scene.require("the replays", scene.replays(), ["anna"])
    scene.require("the files with the password", scene.files_with(secret), [])


@situation
async def slow_login(scene: Scene) -> None:
    """the members-only group of a gateway that needs 8 seconds to log in is rejoined"""
    users = await scene.enter("anna", "ben")
    scene.state.is_members_only, scene.state.affiliations["ben"] = True, "member"
    await scene.replace(login_seconds=dict.fromkeys(ACCOUNTS, 8))
    await scene.all_stay(*users)
    await scene.linger(REPLAY_SECONDS + 15)
    await scene.all_stay(*users)


@situation
async def failed_login(scene: Scene) -> None:
    """a user whom the gateway cannot log in is told, and the others stay"""
    anna, *others = await scene.enter("anna", "ben", "cleo")
    await scene.replace(login_seconds={"anna": 3600})
    await scene.all_stay(*others)
    await scene.all_are_told(anna, least=REPLAY_SECONDS - 5, most=REPLAY_SECONDS + 15)
    await scene.all_stay(*others)


@situation
async def nickname_taken(scene: Scene) -> None:
    """a user whose nickname was taken gets the conflict and a notice at once"""
    anna, ben = await scene.enter("anna", "ben")
    scene.stop()
    scene.state.occupants[f"nobody@{PROSODY.domain}/here"] = "ben"
    await scene.start()
    await scene.all_are_told(ben)
    scene.require("ben's errors", ben.errors, ["conflict"])
    await scene.all_stay(anna)


async def broken_room(scene: Scene, habit: str) -> None:
    [anna] = await scene.enter("anna")
    await scene.replace(joins=habit)
    text = next(IDS)
    to_room, to_contact = anna.write(scene.room), anna.write(scene.contact, text, "chat")
    await scene.wait("the contact gets the message", lambda: text in scene.service.private)
    scene.require_time("it arrives", scene.service.private[text] - to_contact.sent, 0, CONTACT_SECONDS)
    if scene.route != DIRECT:
        await scene.wait("the message to the room bounces", lambda: to_room.bounce)
        expect(to_room.bounce, "remote-server-timeout")
        scene.require_time("it bounces", to_room.bounced - to_room.sent, BOUNCE_SECONDS - 1, BOUNCE_SECONDS)
    await scene.all_are_told(anna, least=REPLAY_SECONDS - 3, most=REPLAY_SECONDS + 2)


@situation
async def silent_room(scene: Scene) -> None:
    """if a room ignores the replay, a contact is reached in 3 s, a message bounces in 5, and the notice takes 30"""
    await broken_room(scene, "ignore")


@situation
async def failing_room(scene: Scene) -> None:
    """a room that keeps asking the user to wait is treated like one that ignores the replay"""
    await broken_room(scene, "wait")


async def unrecorded(scene: Scene, anna: User) -> None:
    """Nothing waits, and Switchyard sends nothing of its own."""
    await scene.replace(joins="full")
    letter = anna.write(scene.room)
    await scene.wait("the room gets the message", lambda: letter.bounce or letter.is_reflected)
    scene.require("the room's error", letter.bounce, "not-acceptable")
    await scene.linger(REPLAY_SECONDS + 5)
    scene.require("what else the service got", scene.extras(), [])
    scene.require("the notices", anna.notices[scene.room], [])


async def unconfirmed(scene: Scene, habit: str) -> None:
    scene.habits.joins = habit
    [anna] = await scene.log_in("anna")
    anna.ask(scene.room)
    await scene.wait("the room gets the join", scene.replays)
    if habit != "ignore":
        letter = anna.write(scene.room)
        await scene.wait("anna talks", lambda: letter.is_reflected)
    await unrecorded(scene, anna)


@situation
async def no_status(scene: Scene) -> None:
    """a join that the room confirms without status 110 is not recorded"""
    await unconfirmed(scene, "plain")


@situation
async def bare_status(scene: Scene) -> None:
    """a join that the room confirms to the bare JID is not recorded"""
    await unconfirmed(scene, "bare")


@situation
async def first_join(scene: Scene) -> None:
    """a join that the gateway has not confirmed when it dies is not replayed"""
    await unconfirmed(scene, "ignore")


@situation
async def bridge(scene: Scene) -> None:
    """a bridge that is an occupant of a server's rooms keeps hearing them"""
    room, own = f"bridged-{scene.route}@rooms.{PROSODY.domain}", f"{scene.contact}/bridge"
    [anna] = await scene.log_in("anna")
    await scene.join(anna, room)
    # The room is not the service's, so `harm` cannot judge it.
    anna.wanted.clear()
    scene.service.send("presence", own, f"{room}/bridge", f"<x xmlns='{MUC}'/>")
    # The other room repeats the join element in its occupants' presence, as jabber-muc does.
    peer = scene.deployment.peers[PROSODY]
    occupant = f"bridged@{peer.domain}/ben"
    item = "<item affiliation='none' role='participant'/>"
    peer.post("presence", own, f"<x xmlns='{MUC}'/><x xmlns='{MUC}#user'>{item}</x>", sender=occupant)
    await scene.wait("the bridge sees both occupants",
                     lambda: {it.get("from") for it in scene.presences()} >= {f"{room}/anna", occupant})
    await scene.replace()
    for age in (0, 10, REPLAY_SECONDS + 5):
        await scene.linger(age)
        texts = {next(IDS), next(IDS)}
        letter = anna.write(room, min(texts))
        peer.post("message", own, f"<body>{max(texts)}</body>", sender=occupant, type="groupchat")
        await scene.wait("the bridge hears both", lambda texts=texts: texts <= scene.service.private.keys())
        scene.require_time("it hears both", max(map(scene.service.private.get, texts)) - letter.sent, 0, 0)
    scene.require("what else the bridge got", scene.extras(), [])


async def shutdown(scene: Scene, *codes: int, has_110: bool) -> None:
    users = await scene.enter("anna", "ben")
    for user in users:
        scene.service.remove(scene.state, user.jid, *codes, has_110=has_110)
    await scene.replace()
    await replayed_once(scene, *users)


@situation
async def shutdown_notice(scene: Scene) -> None:
    """the shutdown notices of a gateway that is replaced do not reach its users"""
    await shutdown(scene, 332, has_110=True)


@situation
async def plain_shutdown_notice(scene: Scene) -> None:
    """shutdown notices without status 110, as Spectrum 2 sends them, do not reach the users"""
    await shutdown(scene, 332, 307, has_110=False)


async def is_dropped(scene: Scene, user: User) -> None:
    await scene.promise(f"{user} is told", lambda: user.notices[scene.room], 2 * PENALTY_SECONDS + PATIENCE)
    if scene.route != DIRECT:
        async def is_reported() -> None:
            events = await scene.deployment.query(f"switchyard events --domain {scene.service.domain}")
            assert "join_dropped" in [it["kind"] for it in events["events"]], "there is no event"
        await eventually(is_reported)
    await asyncio.sleep(PENALTY_SECONDS + 5)
    scene.require(f"the replays of {user}", scene.replays().count(repr(user)), 2)
    scene.require(f"the notices of {user}", [it for _, it in user.notices[scene.room]], [["110", "333"]])


@situation
async def crashing_join(scene: Scene) -> None:
    """a join that crashes the gateway ends after two replays, and the others stay"""
    anna, ben, cleo = await scene.enter("anna", "ben", "cleo")
    await scene.replace(crash_seconds={"ben": 0})
    await is_dropped(scene, ben)
    await scene.all_stay(anna, cleo)


@situation
async def late_crash(scene: Scene) -> None:
    """a join that crashes the gateway just after its confirmation ends after two replays"""
    anna, ben = await scene.enter("anna", "ben")
    await scene.replace(crash_seconds={"ben": 0.3})
    await is_dropped(scene, ben)
    scene.require("anna's belief", scene.room in anna.inside, scene.is_in(anna))


@situation
async def crashing_message(scene: Scene) -> None:
    """everybody stays while a message crashes the gateway every 10 seconds"""
    users = await scene.enter("anna", "ben")
    for _ in range(5):
        starts = scene.service.starts
        users[1].post("message", scene.room, f"<body>{POISON}</body>", type="groupchat")
        await scene.wait("the gateway crashes and returns", lambda starts=starts: scene.service.starts > starts)
        await scene.all_stay(*users)
        await scene.linger(10)


@situation
async def restarts(scene: Scene) -> None:
    """everybody stays while the gateway is restarted every 20 seconds"""
    users = await scene.enter("anna", "ben")
    for age in (0, 20, 20, 20, 20):
        await scene.linger(age)
        await scene.replace()
        await scene.all_stay(*users)


@situation
async def frequent_restarts(scene: Scene) -> None:
    """everybody stays through twelve restarts within a minute"""
    users = await scene.enter("anna", "ben")
    for _ in range(12):
        await scene.replace()
        await scene.all_stay(*users)
        await asyncio.sleep(3)


@situation
async def node_crash(scene: Scene) -> None:
    """after the only node has crashed, the users who are still online are replayed"""
    deployment, name = scene.deployment, scene.service.domain
    anna, ben = await scene.enter("anna", "ben")
    await scene.promise("the node saves the joins", lambda: scene.saved_copies(ben.jid))
    if node := deployment.nodes.get(name):
        await deployment.stop(node, how=signal.SIGKILL)
    await ben.close()
    scene.users.remove(ben)
    if node:
        deployment.nodes[name] = deployment.spawn(name, *node.process.args)
    await scene.wait("the room learns that ben is gone", lambda: not scene.is_in(ben))
    await scene.all_stay(anna)
    await scene.linger(3)
    await scene.replace()
    await replayed_once(scene, anna)


@situation
async def crowd(scene: Scene) -> None:
    """20,000 occupants get one notice each if no instance returns"""
    users = await scene.log_in(*ACCOUNTS)
    rooms = [f"room{number}@{scene.service.domain}" for number in range(CROWD // len(users))]
    for first in range(0, len(rooms), 100):
        for number, user in enumerate(users):
            for room in rooms[first:first + 100]:
                user.ask(f"{number}{room}")
        await scene.wait("they join", lambda: all(len(it.inside) == len(it.wanted) for it in users))
    scene.stop()
    stopped = time.monotonic()
    await scene.promise("all are told", lambda: not any(it.inside for it in users), HOLD_SECONDS + 2 * PATIENCE)
    await asyncio.sleep(3)
    notices = [it for user in users for room in user.wanted for it in user.notices[room]]
    scene.require("the notices", (len(notices), {tuple(it) for _, it in notices}), (CROWD, {("110", "333")}))
    scene.require("notices within `hold`", sum(at < stopped + HOLD_SECONDS - 1 for at, _ in notices), 0)
