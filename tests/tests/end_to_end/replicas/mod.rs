//! Several instances of one component (contract B1, B2, B5).

mod iqs;
mod local_routing;
mod logins;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_registry::registry_api::registry_client::RegistryClient;
use switchyard_registry::registry_api::{ListRequest, LookupRequest};
use switchyard_tests::os::thread;
use switchyard_tests::{
    Cluster, Component, Cut, Element, Host, Listener, SECRET, SERVED_HOST, TIMEOUT, eventually,
};

pub(crate) const BOT: &str = "bot.host.test";
const USERS: usize = 60;

/// Three nodes, each with a listener on its spare port for instances with `policy`.
fn start(policy: &str, more: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare_linked(3, "")?;
    for node in &mut cluster[..] {
        node.configure(|config| {
            config.more = format!(
                "[[listen.component]]\nip_address = '{}'\nport = {}\npassword = '{SECRET}'\nhold = 1000\n\
                 conflict_behaviour = 'share'\nbalance = '{policy}'\n{more}",
                config.spare.ip(),
                config.spare.port()
            );
        })?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

fn connect(cluster: &Cluster, node: usize) -> Result<Component> {
    Component::connect(cluster[node].config().spare, BOT)
}

/// Waits until `nodes` list instances with these roles, by node and age. Returns their ids.
pub(crate) fn wait_for_roles(
    cluster: &Cluster,
    nodes: &[usize],
    roles: &[&str],
) -> Result<Vec<String>> {
    let mut ids = Vec::new();
    for node in nodes {
        ids = eventually("the roles", TIMEOUT, || {
            let listed = cluster[*node].query(&["components", "--domain", BOT])?;
            let rows = listed["components"].as_array().context("no rows")?;
            ensure!(rows.iter().map(|it| &it["role"]).eq(roles), "{rows:?}");
            Ok(rows
                .iter()
                .filter_map(|it| Some(it["instance"].as_str()?.to_owned()))
                .collect())
        })?;
    }
    Ok(ids)
}

/// The instance that receives each user's message. `other` is the localpart of the address that is not hashed.
pub(crate) fn spread(
    policy: &str,
    (other, domain): (&str, &str),
    instances: &mut [Component],
    mut send: impl FnMut(&str) -> Result<()>,
) -> Result<Vec<usize>> {
    for user in (0..USERS).map(|it| it.to_string()) {
        let (from, to) = if policy == "sender" {
            (&*user, other)
        } else {
            (other, &*user)
        };
        send(&format!(
            "<message from='{from}@{domain}/{other}' to='{to}@{BOT}/{other}' id='{user}'/>"
        ))?;
    }
    let mut chosen = BTreeMap::new();
    eventually("all messages", TIMEOUT, || {
        for (index, instance) in instances.iter_mut().enumerate() {
            while let Some(stanza) = instance.receive_within(Duration::from_millis(1))? {
                chosen.insert(stanza.attribute("id").parse::<usize>()?, index);
            }
        }
        ensure!(chosen.len() == USERS, "{chosen:?}");
        Ok(())
    })?;
    Ok(chosen.into_values().collect())
}

pub(crate) fn request(from: usize, to: &str) -> String {
    format!(
        "<iq type='get' id='same' from='{BOT}' to='{to}'><ping xmlns='urn:xmpp:ping' n='{from}'/></iq>"
    )
}

pub(crate) fn response(request: &Element) -> Result<String> {
    let [id, to] = ["id", "to"].map(|it| request.attribute(it));
    let number = request.child("ping").context("not a ping")?.attribute("n");
    Ok(format!(
        "<iq type='result' id='{id}' from='{to}' to='{BOT}' n='{number}'/>"
    ))
}

pub(crate) fn expect_response(instance: &mut Component, number: usize) -> Result<()> {
    let stanza = instance.receive()?;
    ensure!(
        ["id", "n"].map(|it| stanza.attribute(it)) == ["same", &number.to_string()],
        "at {number}: {stanza:?}"
    );
    Ok(())
}

#[test]
fn contract_b1_every_node_and_lookup_make_the_same_choice() -> Result<()> {
    for policy in ["sender", "recipient"] {
        start(policy, "")?.run(|cluster| {
            let mut instances = vec![
                connect(cluster, 0)?,
                connect(cluster, 0)?,
                connect(cluster, 1)?,
            ];
            let ids = wait_for_roles(cluster, &[0, 1, 2], &["active"; 3])?;
            let via = |node: usize, instances: &mut [Component]| {
                let mut sender = cluster[node].connect("users.test")?;
                let chosen = spread(
                    policy,
                    (&format!("via{node}"), "users.test"),
                    instances,
                    |it| sender.send(it),
                )?;
                sender.close().map(|()| chosen)
            };
            let chosen = via(0, &mut instances)?;
            ensure!(
                chosen.iter().collect::<BTreeSet<_>>().len() == 3,
                "{chosen:?}"
            );
            ensure!(via(1, &mut instances)? == chosen && via(2, &mut instances)? == chosen);

            tokio::runtime::Runtime::new()?.block_on(async {
                let mut api = RegistryClient::new(
                    tonic::transport::Endpoint::from_shared(format!(
                        "http://{}",
                        cluster[2].config().api
                    ))?
                    .connect()
                    .await?,
                );
                for (user, index) in chosen.iter().enumerate() {
                    let (from, to) = (format!("{user}@users.test/<'>"), format!("{user}@{BOT}"));
                    let found = api
                        .lookup(LookupRequest {
                            from,
                            to,
                            ..Default::default()
                        })
                        .await?;
                    let serving = found.into_inner().serving.context("no instance")?;
                    ensure!((&serving.instance, &*serving.policy) == (&ids[*index], policy));
                }
                let mut request = ListRequest {
                    domain: Some(BOT.to_owned()),
                    page_size: 1,
                    ..Default::default()
                };
                for id in &ids {
                    let page = api.list(request.clone()).await?.into_inner();
                    ensure!(page.components[0].instance == *id, "{page:?}");
                    request.page_token = page.next_page_token;
                }
                Ok(())
            })?;

            instances.remove(2).close()?;
            let after = via(2, &mut instances)?;
            ensure!(
                chosen
                    .iter()
                    .zip(&after)
                    .all(|(old, new)| old == new || *old == 2)
            );
            wait_for_roles(cluster, &[2], &["active"; 2])?;
            instances.push(connect(cluster, 2)?);
            ensure!(
                via(2, &mut instances)? == chosen,
                "the replacement has another share"
            );

            let other = Component::open(cluster[1].listener(Listener::KickOld), BOT, "")?;
            let text = other
                .send_digest(SECRET)?
                .receive_stream_error("conflict")?;
            ensure!(text.contains(policy) && text.contains("local"), "{text}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn contract_b1_a_standby_takes_over_and_keeps_the_traffic() -> Result<()> {
    simulate!();
    start("standby", "")?.run(|cluster| {
        let [first, mut second, mut third] = [
            connect(cluster, 1)?,
            connect(cluster, 0)?,
            connect(cluster, 2)?,
        ];
        let (mut near, mut far) = (
            cluster[0].connect("near.test")?,
            cluster[1].connect("far.test")?,
        );
        wait_for_roles(cluster, &[0, 1], &["standby", "active", "standby"])?;
        first.close()?;
        let _returned = connect(cluster, 1)?;
        for sender in [&mut far, &mut near] {
            sender.send_message(BOT, "promoted")?;
            second.receive_message("promoted")?;
        }

        cluster.links().isolate(0, Cut::Broken);
        wait_for_roles(cluster, &[1], &["standby", "active"])?;
        far.send_message(BOT, "majority")?;
        third.receive_message("majority")?;
        near.send_message(BOT, "fenced")?;
        near.receive_error("fenced", "remote-server-timeout", "wait")?;

        cluster.links().heal_all();
        wait_for_roles(cluster, &[0], &["standby", "standby", "active"])?;
        eventually("delivery after the partition", TIMEOUT, || {
            near.send_message(BOT, "healed")?;
            third
                .receive_within(Duration::from_millis(200))?
                .context("nothing arrived")
        })?;
        ensure!(second.close_and_receive_rest()?.is_empty());
        Ok(())
    })
}

#[test]
fn contract_b2_each_instance_gets_its_own_responses() -> Result<()> {
    simulate!();
    for policy in ["local", "sender", "recipient", "standby"] {
        let host = Host::start("")?;
        start(policy, &host.uplink(BOT))?.run(|cluster| {
            host.wait_for(BOT, 1)?;
            let mut peer = cluster[1].connect("peer.test")?;
            let mut instances = vec![connect(cluster, 0)?];
            instances[0].send(&request(0, "peer.test"))?;
            let early = peer.receive()?;
            ensure!(
                early.attribute("id") == "same",
                "a sole instance's id was changed"
            );
            instances.extend([connect(cluster, 0)?, connect(cluster, 1)?]);
            peer.send(&response(&early)?)?;
            expect_response(&mut instances[0], 0)?;

            for (number, instance) in instances.iter_mut().enumerate() {
                instance.send(&(request(number, "peer.test") + &request(number, "host.test")))?;
            }
            for _ in &instances {
                let answer = response(&peer.receive()?)?;
                peer.send(&answer)?;
                host.send(BOT, &response(&host.receive()?)?)?;
            }
            peer.close()?;
            for (number, instance) in instances.iter_mut().enumerate() {
                (0..2).try_for_each(|_| expect_response(instance, number))?;
                instance.send(&request(number, SERVED_HOST))?;
                ensure!(instance.receive()?.attribute("id") == "same");
                instance.send(&request(number, "peer.test"))?;
                instance.receive_error("same", "remote-server-timeout", "wait")?;
            }
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn contract_b1_u5_a_standby_gets_the_presence_of_users_when_it_is_promoted() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start("standby", &host.uplink(BOT))?.run(|cluster| {
        host.wait_for(BOT, 1)?;
        let mut active = connect(cluster, 0)?;
        host.send(BOT, &format!(
            "<message from='host.test' to='{BOT}' id='grant'><privilege xmlns='urn:xmpp:privilege:2'>\
             <perm access='presence' type='managed_entity'/></privilege></message>\
             <presence from='user@host.test/r' to='{BOT}' id='old'/>"
        ))?;
        while active.receive()?.attribute("id") != "old" {}
        let mut standby = connect(cluster, 1)?;
        ensure!(standby.receive()?.attribute("id") == "grant");
        host.send(BOT, &format!("<presence from='user@host.test/r' to='{BOT}' id='new'/>"))?;
        while active.receive()?.attribute("id") != "new" {}
        active.close()?;
        ensure!(standby.receive()?.attribute("id") == "new");
        Ok(())
    })
}

#[test]
fn contract_b5_a_drained_instance_gets_its_responses_and_nothing_new() -> Result<()> {
    simulate!();
    start("local", "")?.run(|cluster| {
        let (mut old, new) = (connect(cluster, 0)?, connect(cluster, 1)?);
        let mut peer = cluster[0].connect("peer.test")?;
        let ids = wait_for_roles(cluster, &[0, 2], &["active"; 2])?;
        let unknown = cluster[2].switchyard(&["components", "drain", BOT, "--instance", "7"])?;
        ensure!(
            unknown.code == 1 && unknown.stderr.contains(&ids.join(", ")),
            "{}",
            unknown.stderr
        );
        old.send(&request(0, "peer.test"))?;
        let asked = peer.receive()?;
        let mut others = [new];
        thread::scope(|scope| {
            let draining = scope
                .spawn(|| cluster[2].query(&["components", "drain", BOT, "--instance", &ids[0]]));
            wait_for_roles(cluster, &[0], &["draining", "active"])?;
            spread("sender", ("bot", "peer.test"), &mut others, |it| {
                peer.send(it)
            })?;
            // An idle instance would be closed by now.
            ensure!(old.receive_within(Duration::from_secs(3))?.is_none());
            peer.send(&response(&asked)?)?;
            expect_response(&mut old, 0)?;
            old.receive_stream_error("policy-violation")?;
            let done = draining.join().expect("no thread panics")?;
            ensure!(
                done["remaining"] == 1 && done["timed_out"] == false,
                "{done}"
            );
            Ok(())
        })
    })
}
