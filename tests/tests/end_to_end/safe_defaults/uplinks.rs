//! A `[[component]]` with `server`, as in the quickstart (contract U3, U6, U8).

use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::os::thread;
use switchyard_tests::{Cluster, Component, Connector, Cut, Host, HostFailure, SECRET};

use crate::uplinks::holder;

pub(crate) const BOT: &str = "bot.host.test";
const USER: &str = "romeo@host.test";

/// Starts `count` nodes that declare [`BOT`] behind `host`, with a listener on their spare ports.
pub(crate) fn start(count: usize, host: &Host) -> Result<Cluster> {
    let mut cluster = Cluster::prepare_linked(count, "")?;
    for node in &mut cluster[..] {
        node.configure(|config| {
            let (ip, port, server) = (config.spare.ip(), config.spare.port(), host.address());
            config.more = format!(
                "[[listen.component]]\nip_address = '{ip}'\nport = {port}\n\
                 [[component]]\ndomain = '{BOT}'\npassword = '{SECRET}'\nserver = '{server}'\n\
                 ping_timeout = 'infinity'\n"
            );
        })?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

pub(crate) fn talk(host: &Host, bot: &mut Component, body: &str) -> Result<()> {
    bot.send_message(USER, body)?;
    ensure!(host.receive()?.body() == body);
    host.send_message(USER, BOT, body)?;
    bot.receive_message(body).map(drop)
}

/// Returns when the node and the connector know of the join.
pub(crate) fn join(host: &Host, bot: &mut Component) -> Result<()> {
    bot.send(&format!(
        "<presence from='{BOT}' to='room@muc.host.test/bot'>\
         <x xmlns='http://jabber.org/protocol/muc'/></presence>"
    ))?;
    ensure!(host.receive()?.attribute("to") == "room@muc.host.test/bot");
    host.wait_for_probes()
}

#[test]
fn contract_u3_an_avatar_of_300_kib_arrives() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(3, &host)?.run(|cluster| {
        let other = (holder(cluster)? + 1) % 3;
        let mut bot = Component::connect(cluster[other].config().spare, BOT)?;
        let avatar = "QUJD".repeat(300 * 1024 / 3);
        bot.send(&format!(
            "<message from='{BOT}' to='{USER}'><body>{avatar}</body></message>"
        ))?;
        ensure!(host.receive()?.body() == avatar);
        Ok(())
    })
}

#[test]
fn contract_u6_u8_a_component_outlasts_its_server_and_logs_in_again_when_that_returns() -> Result<()>
{
    simulate!();
    for (has_connector, outage) in [(false, 0), (true, 0), (false, 60), (true, 60)] {
        let host = Host::start("")?;
        start(3, &host)?.run(|cluster| {
            let other = (holder(cluster)? + 1) % 3;
            let connector = Connector::to(cluster, &[other])?;
            let port = match has_connector {
                true => connector.address(),
                false => cluster[other].config().spare,
            };
            let mut bot = Component::connect(port, BOT)?;
            talk(&host, &mut bot, "before")?;
            host.wait_for_probes()?;
            if outage > 0 {
                host.fail(HostFailure::Down);
                host.hang_up()?;
                thread::sleep(Duration::from_secs(outage));
                bot.send_message(BOT, "still connected")?;
                bot.receive_message("still connected")?;
                host.fail(HostFailure::None);
            } else {
                host.hang_up()?;
            }
            bot.receive_stream_error("reset")?;
            let mut bot = Component::connect(port, BOT)?;
            join(&host, &mut bot)?;
            talk(&host, &mut bot, "after")
        })?;
    }
    Ok(())
}

#[test]
fn contract_u6_a_failover_resets_only_a_component_that_is_in_the_servers_rooms() -> Result<()> {
    simulate!();
    // With an offset of 0, the connector loses the only node that has seen the join.
    for (nodes, offset, has_joined) in [(3, 0, false), (3, 0, true), (3, 1, true), (1, 0, true)] {
        let host = Host::start("")?;
        start(nodes, &host)?.run(|cluster| {
            let holder = holder(cluster)?;
            let order = Vec::from_iter((0..nodes).map(|it| (holder + offset + it) % nodes));
            let connector = Connector::to(cluster, &order)?;
            let mut bot = connector.connect_to_first(BOT)?;
            talk(&host, &mut bot, "before")?;
            match has_joined {
                true => join(&host, &mut bot)?,
                false => host.wait_for_probes()?,
            }
            cluster[holder].kill();
            cluster.start_all()?;
            if has_joined {
                bot.receive_stream_error("reset")?;
                bot = connector.connect(BOT)?;
                join(&host, &mut bot)?;
            }
            host.wait_for(BOT, 2)?;
            host.wait_for_probes()?;
            talk(&host, &mut bot, "after")
        })?;
    }
    Ok(())
}

#[test]
fn contract_u8_a_node_that_is_cut_off_from_the_uplink_sends_its_component_away() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(3, &host)?.run(|cluster| {
        let other = (holder(cluster)? + 1) % 3;
        let mut bot = Component::connect(cluster[other].config().spare, BOT)?;
        talk(&host, &mut bot, "before")?;
        cluster.links().isolate(other, Cut::Silent);
        let text = bot.receive_stream_error("reset")?;
        ensure!(text.contains("cut off"), "{text}");
        Ok(())
    })
}
