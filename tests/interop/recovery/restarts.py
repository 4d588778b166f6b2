"""Every node stops and starts again."""

import asyncio
import functools
import signal
import stat
import time

from .deployment import DOMAIN
from .trial import Scenario, Trial, within

# The groups of nodes that get the signal together, in order. The connectors are on node1.
ONLY = [["node1"]]
TOGETHER = [["node1", "node2", "node3"]]
IN_TURN = [["node1"], ["node2"], ["node3"]]
IN_REVERSE = IN_TURN[::-1]
# The guide's `hold` is 15 s. The rest of it is for the nodes to start and elect a leader.
MOST_OF_HOLD = 11
STOP_SECONDS = 5


async def stop_all(trial: Trial, groups: list[list[str]], how: signal.Signals) -> float:
    """Returns the time of the signal that cost the cluster its quorum."""
    signalled, durations = [], []
    for group in groups:
        signalled.append(trial.note(f"{how.name} to {', '.join(group)}"))
        durations.append(await trial.deployment.stop_nodes(group, how))

    async def prompt() -> str:
        measured = ", ".join(f"{seconds:.1f} s" for seconds in durations)
        assert max(durations) <= STOP_SECONDS, f"they took {measured}"
        return measured
    if how == signal.SIGTERM:
        await trial.check(f"each node stops within {STOP_SECONDS} s", prompt())
    return signalled[len(groups) // 2]


def start_all(trial: Trial) -> float:
    trial.deployment.launch_nodes(trial.deployment.node_names)
    return trial.note("the nodes start")


async def restart(trial: Trial, groups: list[list[str]], how: signal.Signals = signal.SIGTERM, down: int = 0) -> None:
    chat = trial.chat
    await trial.start(sum(map(len, groups)))
    running = trial.deployment.biboumis()
    # A killed node may lose what it has just read, so users write during the stop only if it is graceful.
    writing = asyncio.create_task(chat.write_for(2, 10) if how == signal.SIGTERM else asyncio.sleep(0))
    stopped = await stop_all(trial, groups, how)
    from_irc = await chat.write_for(max(0, stopped + down - time.monotonic()), 10 if down else 5)
    started = start_all(trial)
    await trial.check("users talk within 5 s of the nodes' start", within(5, started, chat.talk()))
    await writing
    await trial.check("users have read what was said on IRC meanwhile", chat.all_read(from_irc))
    # Past the end of every lease and hold from before the restart.
    await asyncio.sleep(started + 20 - time.monotonic())
    await trial.check("they still talk 20 s later", chat.talk())
    await trial.check("the gateway has kept running", trial.same_gateway(running))
    await trial.check_no_harm()


async def record_is_private(trial: Trial) -> str:
    """The record is whatever file in a data directory names a user."""
    user = trial.chat.members[0].client.jid.encode()
    files = [path for path in trial.deployment.directory.glob("node*/var/lib/switchyard/**/*")
             if path.is_file() and user in path.read_bytes()]
    assert files, "no file names the users"
    modes = {f"{path.name} {stat.S_IMODE(path.stat().st_mode):o}" for path in files}
    assert not any(path.stat().st_mode & 0o077 for path in files), f"others have access: {modes}"
    return ", ".join(modes)


async def takeover(trial: Trial, groups: list[list[str]]) -> None:
    deployment, chat = trial.deployment, trial.chat
    await trial.start(sum(map(len, groups)))
    await stop_all(trial, groups, signal.SIGTERM)
    await trial.check("the join record is on disk, for its owner only", record_is_private(trial))
    start_all(trial)
    await trial.check("users talk after the restart", chat.talk())
    await deployment.instances(DOMAIN, "active", "standby")
    await trial.check_takeover()
    await trial.check_no_harm()


async def late_restart(trial: Trial) -> None:
    """The gateway's lease runs out, so its joins depend on the stored record alone."""
    await trial.start()
    await stop_all(trial, TOGETHER, signal.SIGTERM)
    await trial.chat.write_for(30, 10)
    started = start_all(trial)

    async def recover() -> str:
        return f"{await trial.chat.back_or_told(60)}, {time.monotonic() - started:.1f} s"
    await trial.check("users are back in or are told", recover())
    await trial.check("every message of a user has arrived or bounced", trial.chat.account())


async def offline(trial: Trial, groups: list[list[str]], how: signal.Signals = signal.SIGTERM) -> None:
    """Prosody bounces the user's `unavailable`, and does not repeat it."""
    chat = trial.chat
    await trial.start(sum(map(len, groups)))
    await chat.only_members_are_on_irc()
    # Nothing is on its way to the user any more, and the joins are old enough to survive a crash.
    await asyncio.sleep(5)
    await stop_all(trial, groups, how)
    await chat.members.pop(0).client.close()
    started = start_all(trial)
    await trial.check("the user who went offline leaves IRC", within(30, started, chat.only_members_are_on_irc()))
    await trial.check("the others talk", chat.talk())
    await trial.check_no_harm()


SCENARIOS: dict[str, Scenario] = {
    "restart-only": functools.partial(restart, groups=ONLY),
    "restart-only-slow": functools.partial(restart, groups=ONLY, down=MOST_OF_HOLD),
    "restart-only-killed": functools.partial(restart, groups=ONLY, how=signal.SIGKILL),
    "restart-all": functools.partial(restart, groups=TOGETHER),
    "restart-all-slow": functools.partial(restart, groups=TOGETHER, down=MOST_OF_HOLD),
    "restart-all-killed": functools.partial(restart, groups=TOGETHER, how=signal.SIGKILL),
    "restart-in-turn": functools.partial(restart, groups=IN_TURN),
    "restart-in-turn-slow": functools.partial(restart, groups=IN_TURN, down=MOST_OF_HOLD),
    "restart-in-reverse-slow": functools.partial(restart, groups=IN_REVERSE, down=MOST_OF_HOLD),
    "record-only": functools.partial(takeover, groups=ONLY),
    "record-all": functools.partial(takeover, groups=TOGETHER),
    "record-in-turn": functools.partial(takeover, groups=IN_TURN),
    "record-after-hold": late_restart,
    "offline-only": functools.partial(offline, groups=ONLY),
    "offline-all": functools.partial(offline, groups=TOGETHER),
    "offline-all-killed": functools.partial(offline, groups=TOGETHER, how=signal.SIGKILL),
}
