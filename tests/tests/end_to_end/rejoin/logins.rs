//! Private messages wait until a new instance has logged their user in (contract J2).

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::Host;
use switchyard_tests::os::thread;
use switchyard_tests::simulation::{self, Machine};

use super::{MUC, ROOMS, connect, join, notice, start};
use crate::simulated::simulated;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn contract_j2_a_private_message_waits_even_if_it_is_ahead_of_the_table() -> Result<()> {
    simulated(|| {
        let host = Host::start("")?;
        start(&host, "standby", 600_000)?.run(|cluster| {
            let leader = cluster.leader()?;
            let (fast, slow) = ((leader + 1) % 3, (leader + 2) % 3);
            let mut old = connect(cluster, fast)?;
            let mut new = connect(cluster, slow)?;
            let mut users = cluster[fast].connect("users.test")?;
            users.send(&format!(
                "<presence from='amy@users.test/r' to='room@{ROOMS}/amy'><x xmlns='{MUC}'/></presence>"
            ))?;
            let request = old.receive()?;
            old.send(&notice(&request, "", ""))?;
            thread::sleep(5 * SECOND);

            let [from, to] = [leader, slow].map(|node| Machine::named(cluster[node].name()).id());
            simulation::network().set_latency(from, to, SECOND / 5);
            old.close()?;
            users.send(&format!(
                "<message from='amy@users.test/r' to='bob@{ROOMS}'><body>hello</body></message>"
            ))?;
            let request = new.receive()?;
            ensure!(request.name == "presence", "{request:?}");
            let early = new.receive_within(SECOND)?;
            ensure!(early.is_none(), "{early:?}");
            new.send(&notice(&request, "", ""))?;
            new.receive_message("hello").map(drop)
        })
    })
}

#[test]
fn contract_d2_private_messages_keep_their_order_if_their_join_stays_behind_its_share() -> Result<()>
{
    simulated(|| {
        let host = Host::start("")?;
        start(&host, "sender", 600_000)?.run(|cluster| {
            let users = Vec::from_iter((0..20).map(|number| format!("user{number}")));
            let mut crashing = connect(cluster, 0)?;
            for user in &users {
                join(&host, &mut crashing, user, &format!("room/{user}"))?;
            }
            crashing.close()?;
            let mut copies = Vec::new();
            for (node, body) in [(1, "first"), (2, "second")] {
                copies.push(connect(cluster, node)?);
                thread::sleep(SECOND / 2);
                for user in &users {
                    let addresses = format!("from='{user}@host.test/r' to='bob@{ROOMS}'");
                    let message = format!("<message {addresses}><body>{body}</body></message>");
                    host.send(ROOMS, &message)?;
                }
                thread::sleep(SECOND / 2);
            }
            let mut bodies = BTreeMap::<_, Vec<_>>::new();
            for copy in copies.iter_mut().rev() {
                while let Some(stanza) = copy.receive_within(3 * SECOND)? {
                    if stanza.name == "message" {
                        let user = stanza.attribute("from").to_owned();
                        bodies
                            .entry(user)
                            .or_default()
                            .push(stanza.body().to_owned());
                    } else if stanza.name == "presence" && stanza.attribute("type").is_empty() {
                        copy.send(&notice(&stanza, "", ""))?;
                    }
                }
            }
            let ordered = bodies.values().filter(|it| **it == ["first", "second"]);
            ensure!(ordered.count() == users.len(), "{bodies:?}");
            Ok(())
        })
    })
}
