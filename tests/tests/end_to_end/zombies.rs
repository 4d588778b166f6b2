//! A node that hangs for longer than its lease while its components connect elsewhere, and comes back
//! (contract D1, R2, R3, R5).

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use serde_json::Value;
use switchyard_tests::os::thread;
use switchyard_tests::{
    Cluster, Component, ComponentReceiver, Element, History, Node, ReceiverStatus, SHORT_LEASE,
    TIMEOUT, eventually,
};

/// The maximum of outstanding stanzas.
const WINDOW: u64 = 64;
const ROUTE: (&str, &str) = ("a.example", "mover.example");

#[test]
fn contract_r2_a_component_that_moved_is_on_both_nodes_once_the_zombie_is_back() -> Result<()> {
    simulate!();
    start("node")?.run(|cluster| {
        let (hung, fallback) = pick_nodes(cluster)?;
        move_while_hung(cluster, hung, fallback, |old| {
            // Its old connection was never closed, so the component is registered twice, as in
            // MongooseIM.
            wait_for_holders(cluster, "mover.example", &[hung, fallback])?;
            // The old node prefers its local instance.
            let mut near = cluster[hung].connect("near.example")?;
            near.send_message("mover.example", "near")?;
            eventually("the zombie's component to get it", TIMEOUT, || {
                ensure!(old.got_near.load(Ordering::Relaxed), "it has not");
                Ok(())
            })?;
            near.close()?;
            let ended = old.ended.lock();
            ensure!(ended.is_none(), "{ended:?}");
            Ok(())
        })
    })
}

#[test]
fn contract_r3_with_cluster_scope_the_zombie_gives_up_what_another_node_has_taken() -> Result<()> {
    simulate!();
    start("cluster")?.run(|cluster| {
        let (hung, fallback) = pick_nodes(cluster)?;
        move_while_hung(cluster, hung, fallback, |old| {
            let reason = eventually("the zombie's component to be ended", TIMEOUT, || {
                old.ended.lock().clone().context("it goes on")
            })?;
            ensure!(reason.contains("conflict"), "{reason}");
            wait_for_holders(cluster, "mover.example", &[fallback])
        })
    })
}

/// Three nodes whose listeners have this `conflict_scope`.
fn start(scope: &str) -> Result<Cluster> {
    // The relay keeps stanzas for the zombie in flight, and is never reset.
    let mut cluster = Cluster::prepare_linked(3, SHORT_LEASE)?;
    for node in cluster.iter() {
        let option = format!("[[listen.component]]\nconflict_scope = \"{scope}\"");
        node.edit(|text| text.replace("[[listen.component]]", &option))?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

/// Picks the node that hangs and the node to which its component moves. The sender is on the
/// leader.
fn pick_nodes(cluster: &Cluster) -> Result<(usize, usize)> {
    let leader = cluster.leader()?;
    Ok(((leader + 1) % 3, (leader + 2) % 3))
}

/// The state of the component's old connection, on the zombie.
#[derive(Debug, Default)]
struct Old {
    /// It got the message `near`.
    got_near: AtomicBool,
    /// Why its stream ended, if it did.
    ended: Mutex<Option<String>>,
}

/// Sends numbered messages continuously to `mover.example`, which connects to node `hung` and,
/// while that hangs, also to node `fallback`. Calls `check` once the zombie has a new incarnation.
fn move_while_hung(
    cluster: &Cluster,
    hung: usize,
    fallback: usize,
    check: impl FnOnce(&Old) -> Result<()>,
) -> Result<()> {
    let home = &cluster[3 - hung - fallback];
    let (mut sender, mut bounces) = home.connect("a.example")?.split();
    let (_old_sender, mut old) = cluster[hung].connect("mover.example")?.split();
    let mut talker = cluster[hung].connect("talker.example")?;
    let mut witness = home.connect("witness.example")?;
    let before = incarnation(home, cluster[hung].name())?;

    let history = Mutex::new(History::unordered());
    let (stop, over) = (AtomicBool::new(false), AtomicBool::new(false));
    let left_behind = Old::default();
    thread::scope(|scope| {
        let sending = scope.spawn(|| sender.keep_sending(ROUTE, &history, WINDOW, &stop));
        let bouncing =
            scope.spawn(|| collect(&mut bounces, &history, &over, &AtomicBool::default()));
        scope.spawn(|| {
            let ended = collect(&mut old, &history, &over, &left_behind.got_near);
            *left_behind.ended.lock() = ended;
        });
        let outcome = (|| {
            wait_for_deliveries(&history, 200)?;
            cluster[hung].pause()?;
            home.wait_until_forgotten("mover.example", TIMEOUT)?;
            let (new_sender, mut new) = cluster[fallback].connect("mover.example")?.split();
            let (history, over) = (&history, &over);
            scope.spawn(move || {
                let _open = new_sender;
                collect(&mut new, history, over, &AtomicBool::default())
            });
            wait_for_deliveries(history, 200)?;
            // These wait in the zombie's sockets.
            for i in 0..50 {
                talker.send_message("witness.example", &format!("{i}"))?;
            }
            cluster[hung].resume()?;
            eventually("a new life", TIMEOUT, || {
                let after = incarnation(home, cluster[hung].name())?;
                ensure!(after > before, "incarnation {after} after {before}");
                Ok(())
            })?;
            check(&left_behind)?;
            wait_for_deliveries(history, 200)?;
            each_has_one_outcome(&mut talker, &mut witness)
        })();
        stop.store(true, Ordering::Relaxed);
        let settled = eventually("an outcome for every message", TIMEOUT, || {
            ensure!(history.lock().outstanding() == 0, "{}", history.lock());
            Ok(())
        });
        over.store(true, Ordering::Relaxed);
        sending.join().expect("no thread panics")?;
        let bouncing = bouncing.join().expect("no thread panics");
        ensure!(
            bouncing.is_none(),
            "the sender's stream ended: {bouncing:?}"
        );
        outcome.and(settled)
    })?;
    let history = history.into_inner();
    eprintln!("{history}");
    history.verify(ReceiverStatus::Hung)
}

/// Records outcomes until `over` is set or the stream ends. Returns why the stream ended, if it
/// did.
fn collect(
    receiver: &mut ComponentReceiver,
    history: &Mutex<History>,
    over: &AtomicBool,
    got_near: &AtomicBool,
) -> Option<String> {
    while !over.load(Ordering::Relaxed) {
        let noted = match receiver.receive_within(Duration::from_millis(20)) {
            Ok(Some(stanza)) if stanza.attribute("id") == "near" => {
                got_near.store(true, Ordering::Relaxed);
                Ok(())
            }
            Ok(Some(stanza)) => note(&stanza, &mut history.lock()),
            Ok(None) => Ok(()),
            Err(error) => Err(error),
        };
        if let Err(error) = noted {
            return Some(format!("{error:#}"));
        }
    }
    None
}

/// Records an outcome. Fails on anything but a numbered stanza, such as a stream error.
fn note(stanza: &Element, history: &mut History) -> Result<()> {
    let number = stanza.attribute("id").parse();
    let number = number.with_context(|| format!("what is {stanza:?}"))?;
    match stanza.stanza_error() {
        Some((condition, _)) => history.bounced(number, condition),
        None => history.delivered(number),
    }
    Ok(())
}

fn wait_for_deliveries(history: &Mutex<History>, count: u64) -> Result<()> {
    let goal = history.lock().delivered_count() + count;
    eventually(&format!("{count} deliveries"), TIMEOUT, || {
        ensure!(
            history.lock().delivered_count() >= goal,
            "{}",
            history.lock()
        );
        Ok(())
    })
}

/// Checks that each of the talker's fifty messages reached the witness or bounced.
fn each_has_one_outcome(talker: &mut Component, witness: &mut Component) -> Result<()> {
    let mut history = History::unordered();
    for _ in 0..50 {
        history.send();
    }
    eventually("an outcome of what the zombie was to send", TIMEOUT, || {
        for component in [&mut *talker, &mut *witness] {
            while let Some(stanza) = component.receive_within(Duration::from_millis(20))? {
                note(&stanza, &mut history)?;
            }
        }
        ensure!(history.outstanding() == 0, "{history}");
        Ok(())
    })?;
    history.verify(ReceiverStatus::Connected)
}

/// Waits until every node lists exactly these nodes for `domain`.
fn wait_for_holders(cluster: &[Node], domain: &str, holders: &[usize]) -> Result<()> {
    let mut expected: Vec<&str> = holders
        .iter()
        .map(|holder| cluster[*holder].name())
        .collect();
    expected.sort_unstable();
    for node in cluster {
        eventually(&format!("the table of {}", node.name()), TIMEOUT, || {
            let listed = node.query(&["components", "--domain", domain])?;
            let rows = listed["components"].as_array().context("no components")?;
            let mut nodes: Vec<&str> = rows.iter().filter_map(|row| row["node"].as_str()).collect();
            nodes.sort_unstable();
            ensure!(nodes == expected, "{listed}");
            Ok(())
        })?;
    }
    Ok(())
}

fn incarnation(via: &Node, node: &str) -> Result<u64> {
    let status = via.query(&["cluster", "status"])?;
    let nodes = status["nodes"].as_array().context("no nodes")?;
    let row: &Value = nodes
        .iter()
        .find(|row| row["node"] == node)
        .context("not in the list")?;
    row["incarnation"].as_u64().context("no incarnation")
}
