//! A reload applies to the connections that are open (contract A4).

use anyhow::Result;
use switchyard_tests::{Cluster, Component, Connector, SECRET};

/// Connects `a.test` and `b.test` to a listener with the keys `before`, directly and through a
/// connector, and runs `check` on them after a reload has replaced those keys.
fn reload(
    before: &str,
    after: &str,
    check: impl Fn(&mut Component, &mut Component) -> Result<()>,
) -> Result<()> {
    for has_connector in [false, true] {
        let mut cluster = Cluster::prepare(1)?;
        cluster[0].configure(|config| {
            let (ip, port) = (config.spare.ip(), config.spare.port());
            config.more =
                format!("[[listen.component]]\nip_address = '{ip}'\nport = {port}\n{before}\n");
        })?;
        cluster.start_all()?;
        cluster.run(|cluster| {
            let connector = Connector::to(cluster, &[0])?;
            let port = match has_connector {
                true => connector.address(),
                false => cluster[0].config().spare,
            };
            let mut a = Component::connect(port, "a.test")?;
            let mut b = Component::connect(port, "b.test")?;
            cluster[0].reload(|text| text.replace(before, after))?;
            cluster[0].wait_for_log("Configuration reloaded")?;
            check(&mut a, &mut b)?;
            b.send_message("b.test", "still here")?;
            b.receive_message("still here").map(drop)
        })?;
    }
    Ok(())
}

#[test]
fn contract_a4_a_connection_ends_with_its_secret_or_its_place_in_domains() -> Result<()> {
    simulate!();
    let before = format!("password = '{SECRET}'");
    for after in [
        format!("password = 'new'\npasswords = {{ 'b.test' = ['new', '{SECRET}'] }}"),
        format!("{before}\npasswords = {{ 'a.test' = 'its own' }}"),
        format!("{before}\ndomains = ['b.*']"),
        format!("{before}\ndomains = ['b.*']\ndisconnect_revoked = false"),
    ] {
        reload(&before, &after, |a, _| {
            a.receive_stream_error("reset").map(drop)
        })?;
    }
    Ok(())
}

#[test]
fn contract_a4_v3_an_open_connection_cannot_forge_once_check_from_is_on() -> Result<()> {
    simulate!();
    let after = format!("password = '{SECRET}'");
    reload(&format!("{after}\ncheck_from = false"), &after, |a, b| {
        a.send("<message from='romeo@remote.test' to='b.test' id='forged'/>")?;
        a.receive_error("forged", "bad-request", "modify")?;
        a.send_message("b.test", "honest")?;
        b.receive_message("honest").map(drop)
    })
}
