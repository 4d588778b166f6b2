//! `switchyard events` (contract A8), and the bounces of `components --domain` (A5).

use std::fs;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use switchyard_tests::{
    Cluster, Cut, Host, HostFailure, Node, SECRET, SHORT_LEASE, SecondConnection, TIMEOUT,
    eventually,
};

fn list(node: &Node, options: &[&str]) -> Result<Vec<Value>> {
    let listed = node.query(&[&["events"], options].concat())?;
    listed["events"].as_array().cloned().context("no events")
}

/// Waits until `node` lists exactly these events of `kind`, given by words of their texts.
pub(crate) fn expect(node: &Node, kind: &str, texts: &[&str]) -> Result<Vec<Value>> {
    eventually(&format!("{kind}: {texts:?}"), 2 * TIMEOUT, || {
        let all = list(node, &[])?;
        let events: Vec<_> = all.iter().filter(|it| it["kind"] == kind).collect();
        let matches = |(event, words): (&&Value, &&str)| event["text"].to_string().contains(words);
        let is_expected = events.len() == texts.len() && events.iter().zip(texts).all(matches);
        ensure!(is_expected, "{all:#?}");
        Ok(events.into_iter().cloned().collect())
    })
}

fn wait_until_saved(node: &Node, words: &str) -> Result<()> {
    eventually("the file to have the event", TIMEOUT, || {
        let file = fs::read(node.config().data_dir.join("events"))?;
        ensure!(String::from_utf8_lossy(&file).contains(words));
        Ok(())
    })
}

#[test]
fn contract_a8_events_outlast_a_lost_machine_a_crash_of_all_nodes_and_a_damaged_file() -> Result<()>
{
    simulate!();
    let mut cluster = Cluster::prepare(3)?;
    for node in &mut cluster[..] {
        node.configure(|config| config.cluster_keys = SHORT_LEASE.to_owned())?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        cluster[2].connect("closes.test")?.close()?;
        drop(cluster[2].connect("dies.test")?);
        let mut causes = vec!["closed by the component", "without closing the stream"];
        expect(&cluster[2], "disconnected", &causes)?;
        let _stays = cluster[2].connect("stays.test")?;
        // Nobody has asked the first node, so it has copied this unasked.
        wait_until_saved(&cluster[0], "stays.test")?;
        cluster[2].kill();
        causes.push("disconnected from node3: node3 was lost");
        let disconnects = expect(&cluster[0], "disconnected", &causes)?;
        ensure!(list(&cluster[1], &["--domain", "Stays.Test"])?.len() == 2);
        ensure!(cluster[0].query(&["events"])?["silent"][0] == "node3");
        let shown = cluster[1].switchyard(&["events"])?.stdout;
        ensure!(
            shown.matches("node3 was lost: its lease").count() >= 1,
            "{shown}"
        );

        wait_until_saved(&cluster[0], "node3: node3 was lost")?;
        cluster[0].kill();
        cluster[1].kill();
        let file = cluster[1].config().data_dir.join("events");
        ensure!(fs::metadata(&file)?.permissions().mode() & 0o777 == 0o600);
        fs::write(&file, "damaged")?;
        cluster[..2].iter_mut().try_for_each(Node::start)?;
        cluster[..2].iter_mut().try_for_each(Node::wait_ready)?;
        cluster[1].wait_for_log("Some saved events cannot be read")?;
        for node in &cluster[..2] {
            // Two nodes may have noticed the loss, and the earlier time can be lost in the crash.
            ensure!(expect(node, "disconnected", &causes)?[..2] == disconnects[..2]);
        }
        Ok(())
    })
}

#[test]
fn contract_a8_events_reach_a_node_that_cannot_reach_their_source() -> Result<()> {
    simulate!();
    let mut cluster = Cluster::prepare_linked(3, "")?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let leader = cluster.leader()?;
        let (source, far) = ((leader + 1) % 3, (leader + 2) % 3);
        let _before = cluster[source].connect("before.test")?;
        wait_until_saved(&cluster[far], "before.test")?;
        cluster.links().cut(far, source, Cut::Broken);
        let _after = cluster[source].connect("after.test")?;
        wait_until_saved(&cluster[far], "after.test")
    })
}

#[test]
fn contract_a8_the_last_event_of_each_connection_is_true_after_its_node_was_paused() -> Result<()> {
    simulate!();
    let (host, mut cluster) = (
        Host::start_with("", SecondConnection::KickOld)?,
        Cluster::prepare(3)?,
    );
    for node in &mut cluster[..] {
        node.configure(|config| config.cluster_keys = SHORT_LEASE.to_owned())?;
        node.edit(|text| text + &host.uplink("gw.test"))?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        let up = expect(&cluster[0], "uplink_up", &["is open"])?;
        let holder = cluster.iter().position(|node| up[0]["node"] == node.name());
        let holder = holder.context("no holder")?;
        let (paused, other) = (&cluster[holder], &cluster[(holder + 1) % 3]);
        let expect_last = |node: &Node, domain: &str, kind: &str| {
            eventually(&format!("{domain} {kind}"), 2 * TIMEOUT, || {
                let events = list(node, &["--domain", domain])?;
                ensure!(
                    events.last().is_some_and(|last| last["kind"] == kind),
                    "{events:#?}"
                );
                Ok(())
            })
        };
        let (stays, dies) = (paused.connect("stays.test")?, paused.connect("dies.test")?);
        paused.pause()?;
        drop(dies);
        expect_last(other, "stays.test", "disconnected")?;
        host.wait_for("gw.test", 2)?;
        paused.resume()?;
        for node in cluster.iter() {
            expect_last(node, "stays.test", "connected")?;
            expect_last(node, "dies.test", "disconnected")?;
            expect_last(node, "gw.test", "uplink_up")?;
        }
        stays.close()?;
        expect_last(other, "stays.test", "disconnected")
    })
}

#[test]
fn contract_a8_a_graceful_stop_of_all_nodes_is_no_loss() -> Result<()> {
    simulate!();
    Cluster::start(3)?.run(|cluster| {
        let _component = cluster[2].connect("a.test")?.into_socket();
        for node in &mut cluster[..] {
            node.terminate()?;
        }
        cluster.start_all()?;
        expect(&cluster[0], "node_left", &["node1", "node2", "node3"])?;
        expect(&cluster[0], "node_joined", &["joined"; 6])?;
        expect(&cluster[0], "node_lost", &[])?;
        expect(&cluster[0], "disconnected", &["its node is stopping"]).map(drop)
    })
}

#[test]
fn contract_a8_a_hung_copy_a_reload_and_a_drained_node_are_named_as_causes() -> Result<()> {
    simulate!();
    let mut cluster = Cluster::prepare(1)?;
    let spare = cluster[0].config().spare;
    let listener = format!(
        "[[listen.component]]\nip_address = '{}'\nport = {}\nping_timeout = 1000\n\
         [listen.component.passwords]\n'hung.test' = '{SECRET}'\n'removed.test' = '{SECRET}'\n",
        spare.ip(),
        spare.port()
    );
    cluster[0].edit(|text| text + &listener)?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let node = &cluster[0];
        let mut hung = switchyard_tests::Component::connect(spare, "hung.test")?;
        let ping = hung.receive()?;
        let (id, to) = (ping.attribute("id"), ping.attribute("from"));
        hung.send(&format!(
            "<iq type='result' id='{id}' from='hung.test' to='{to}'/>"
        ))?;
        let mut user = node.connect("user.test")?;
        user.send_message("hung.test", "unanswered")?;
        expect(node, "hung", &["did not reply to pings"])?;
        node.wait_for_log("Component disconnected because it hangs")?;

        let _removed = switchyard_tests::Component::connect(spare, "removed.test")?;
        node.reload(|text| text.replace("removed.test", "other.test"))?;
        expect(node, "disconnected", &["a reload removed"])?;
        node.cluster(&["drain", "node1"])?;
        expect(node, "node_drained", &["node1"])?;
        expect(
            node,
            "disconnected",
            &["a reload removed", "its node was drained"],
        )?;
        ensure!(!node.log().contains("closed by the component"));
        ensure!(!node.log().contains("error in its stream"));
        Ok(())
    })
}

#[test]
fn contract_a8_an_uplink_gap_has_one_start_and_one_end() -> Result<()> {
    simulate!();
    let (host, mut cluster) = (Host::start("")?, Cluster::prepare(3)?);
    for node in cluster.iter() {
        node.edit(|text| text + &host.uplink("gw.test"))?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        expect(&cluster[0], "uplink_up", &["is open"])?;
        host.fail(HostFailure::Down);
        host.hang_up()?;
        let down = expect(&cluster[1], "uplink_down", &["went down"])?;
        ensure!(
            down[0]["domain"] == "gw.test" && down[0]["cause"] != "",
            "{down:?}"
        );
        host.fail(HostFailure::None);
        let up = expect(&cluster[2], "uplink_up", &["is open"; 2])?;

        let holder = cluster.iter().position(|it| up[1]["node"] == it.name());
        let holder = holder.context("no holder")?;
        cluster[holder].kill();
        let other = &cluster[(holder + 1) % 3];
        expect(other, "uplink_up", &["is open"; 3])?;
        let down = expect(other, "uplink_down", &["went down"; 2])?;
        ensure!(
            down[1]["cause"]
                .to_string()
                .contains(cluster[holder].name()),
            "{down:?}"
        );
        Ok(())
    })
}

#[test]
fn contract_a5_a_domain_shows_its_latest_bounces_from_all_nodes_without_content() -> Result<()> {
    simulate!();
    Cluster::start(2)?.run(|cluster| {
        let (mut a, mut b) = (cluster[0].connect("a.test")?, cluster[1].connect("b.test")?);
        let to_nobody = |from: &str, id| {
            format!("<message from='x@{from}' to='y@nobody.test' id='{id}'><body>private</body></message>")
        };
        for id in 0..30 {
            a.send(&to_nobody("a.test", id))?;
            a.receive()?;
        }
        b.send(&to_nobody("b.test", 30))?;
        b.receive()?;

        let of = |domain| cluster[1].query(&["components", "--domain", domain]);
        let (from_a, to) = (of("a.test")?, of("nobody.test")?);
        let bounces = from_a["bounces"].as_array().context("no bounces")?;
        ensure!(bounces.iter().map(|it| &it["id"]).eq(&(10..30).map(|it| it.to_string()).collect::<Vec<_>>()));
        let last = &bounces[19];
        ensure!(last["from"] == "x@a.test" && last["to"] == "y@nobody.test", "{last}");
        ensure!(last["reason"] == "unknown_domain" && last["node"] == "node1", "{last}");
        let senders = to["bounces"].to_string();
        ensure!(senders.contains("x@a.test") && senders.contains("x@b.test"), "{to}");
        let shown = cluster[0].switchyard(&["components", "--domain", "b.test"])?.stdout;
        ensure!(shown.contains("x@b.test  y@nobody.test  unknown_domain"), "{shown}");
        ensure!(!format!("{from_a}{to}{shown}").contains("private"));
        Ok(())
    })
}
