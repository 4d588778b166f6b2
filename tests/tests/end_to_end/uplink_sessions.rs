//! A component behind an uplink has the same conversation as on a direct connection (contract U).

use anyhow::{Result, ensure};
use switchyard_tests::{Cluster, Component, Host, SHORT_LEASE, TIMEOUT, eventually, http};

use crate::uplinks::holder;

const GATEWAY: &str = "gateway.host.test";
const SIBLING: &str = "sibling.host.test";
const USER: &str = "romeo@host.test";

fn start(nodes: usize, uplinks: &str) -> Result<Cluster> {
    start_with(nodes, uplinks, "")
}

fn start_with(nodes: usize, uplinks: &str, cluster_keys: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(nodes)?;
    for node in &mut cluster[..] {
        node.configure(|config| {
            uplinks.clone_into(&mut config.more);
            cluster_keys.clone_into(&mut config.cluster_keys);
        })?;
        node.edit(|text| text.replace("hold = ", "check_from = false\nhold = "))?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

fn expect_ids(component: &mut Component, ids: &[&str]) -> Result<()> {
    for id in ids {
        let stanza = component.receive()?;
        ensure!(stanza.attribute("id") == *id, "expected {id}: {stanza:?}");
    }
    Ok(())
}

#[test]
fn contract_u2_either_connection_to_a_server_carries_both_domains() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(2, &(host.uplink(GATEWAY) + &host.uplink(SIBLING)))?.run(|cluster| {
        host.wait_for(GATEWAY, 2)?;
        let mut sibling = cluster[0].connect(SIBLING)?;
        host.send(
            GATEWAY,
            &format!("<message from='{USER}' to='{SIBLING}' id='1'/>"),
        )?;
        expect_ids(&mut sibling, &["1"])
    })
}

#[test]
fn contract_v5_an_oversized_result_becomes_an_error_in_both_directions() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(1, &host.uplink(GATEWAY))?.run(|cluster| {
        let mut gateway = cluster[0].connect(GATEWAY)?;
        let result = |from, to, size| {
            format!(
                "<iq type='result' id='1' from='{from}' to='{to}'><x>{}</x></iq>",
                "x".repeat(size)
            )
        };
        gateway.send(&result(GATEWAY, USER, 500_000))?;
        let error = host.receive()?;
        ensure!(
            error.stanza_error() == Some(("policy-violation", "modify"))
                && error.attribute("to") == USER,
            "{error:?}"
        );
        host.send(GATEWAY, &result(USER, GATEWAY, 1_500_000))?;
        ensure!(
            gateway
                .receive_error("1", "policy-violation", "modify")?
                .attribute("from")
                == USER
        );
        // Prosody sends this for a resource that stringprep empties, and ends the stream if it comes back as `from`.
        host.send(
            GATEWAY,
            &format!("<message from='{USER}' to='a@{GATEWAY}/'/>"),
        )?;
        ensure!(host.receive()?.attribute("from") == GATEWAY);
        Ok(())
    })
}

#[test]
fn contract_u5_late_and_restarted_components_get_grants_presence_and_queries_first() -> Result<()> {
    simulate!();
    let server = format!("from='host.test' to='{GATEWAY}'");
    let delegated = |id| {
        format!(
            "<message id='{id}' {server}><delegation xmlns='urn:xmpp:delegation:2'><delegated namespace='{id}'/></delegation></message>"
        )
    };
    let greeting = format!(
        "<message id='grant' {server}><privilege xmlns='urn:xmpp:privilege:2'><perm access='presence' type='roster'/></privilege></message>{}{}\
         <presence id='online' from='{USER}/a' to='{GATEWAY}'/>\
         <presence from='{USER}/b' to='{GATEWAY}'/><presence type='unavailable' from='{USER}/b' to='{GATEWAY}'/>\
         <iq type='get' id='query' {server}><query xmlns='http://jabber.org/protocol/disco#info' node='urn:xmpp:delegation:2::a'/></iq>\
         <message id='expires' from='{USER}' to='{GATEWAY}'/>",
        delegated("a"),
        delegated("b")
    );
    let host = Host::start(&greeting)?;
    start(1, &host.uplink(GATEWAY))?.run(|cluster| {
        ensure!(host.receive()?.attribute("id") == "expires");
        let mut late = cluster[0].connect(GATEWAY)?;
        expect_ids(&mut late, &["grant", "a", "b", "online", "query"])?;
        late.send(&format!(
            "<iq type='result' id='query' from='{GATEWAY}' to='host.test'/>"
        ))?;
        ensure!(host.receive()?.attribute("type") == "result");
        host.send(
            GATEWAY,
            &format!("{}<message id='next' {server}/>", delegated("c")),
        )?;
        expect_ids(&mut late, &["c", "next"])?;
        late.close()?;
        let mut restarted = cluster[0].connect(GATEWAY)?;
        host.send_message(USER, GATEWAY, "chat")?;
        expect_ids(&mut restarted, &["grant", "a", "b", "c", "online", "chat"])
    })
}

#[test]
fn contract_u3_only_a_trusted_uplink_carries_a_users_name() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(
        1,
        &(host.uplink(SIBLING) + &host.uplink(GATEWAY) + "check_from = false\n"),
    )?
    .run(|cluster| {
        let as_user = format!("<message from='{USER}' to='juliet@host.test' id='1'/>");
        let mut untrusted = cluster[0].connect(SIBLING)?;
        untrusted.send(&as_user)?;
        untrusted.receive_error("1", "remote-server-not-found", "cancel")?;
        let mut trusted = cluster[0].connect(GATEWAY)?;
        trusted.send(&as_user)?;
        // This server does not allow it, which shows that the name arrived unchanged.
        eventually("the stanza at the server", TIMEOUT, || {
            ensure!(host.stream_errors() == ["invalid-from"]);
            Ok(())
        })
    })
}

#[test]
fn contract_r6_an_open_uplink_works_without_quorum() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start_with(3, &host.uplink(GATEWAY), SHORT_LEASE)?.run(|cluster| {
        let survivor = holder(cluster)?;
        let mut gateway = cluster[survivor].connect(GATEWAY)?;
        for other in [1, 2] {
            cluster[(survivor + other) % 3].kill();
        }
        // A new name needs a quorum read. These fail for longer than the lease lasts.
        for _ in 0..3 {
            gateway.send_message("new.test", "new")?;
            gateway.receive_error("new", "remote-server-timeout", "wait")?;
        }
        eventually("the node is not ready", TIMEOUT, || {
            ensure!(http::get(cluster[survivor].config().http, "/readyz")?.0 == 503);
            Ok(())
        })?;
        host.send_message(USER, GATEWAY, "question")?;
        gateway.receive_message("question")?;
        gateway.send_message(USER, "answer")?;
        ensure!(host.receive()?.body() == "answer");
        Ok(())
    })
}
