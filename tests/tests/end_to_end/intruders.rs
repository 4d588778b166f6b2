//! Nodes accept peer calls only from current members (contract G1).

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::{
    CALLS, Cluster, ForgedIdentity, Impostor, Intruder, Node, TIMEOUT, eventually, skipped,
};

use super::node_tls::{certificates_of, cluster_tls, make_certificates};

/// Starts `count` initial members with certificates, and also issues certificates for the names in
/// `more`.
fn start_with_certificates(count: usize, more: &[&str]) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(count)?;
    let dir = certificates_of(&cluster);
    let names: Vec<String> = cluster.iter().map(|node| node.name().to_owned()).collect();
    let names = names.iter().map(String::as_str);
    make_certificates(&dir, &names.chain(more.iter().copied()).collect::<Vec<_>>())?;
    for node in cluster.iter() {
        let tls = cluster_tls(&dir, node.name());
        node.edit(|text| text + &tls)?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

/// Adds a node with a certificate, and with the first node as its seed.
fn add_with_certificate(cluster: &mut Cluster) -> Result<usize> {
    let new = cluster.add_node(&[0])?;
    let tls = cluster_tls(&certificates_of(cluster), cluster[new].name());
    cluster[new].edit(|text| text + &tls)?;
    Ok(new)
}

/// The id of a member.
fn id_of(via: &Node, node: &str) -> Result<u64> {
    let status = via.query(&["cluster", "status"])?;
    let nodes = status["nodes"].as_array().context("no nodes")?;
    let row = nodes.iter().find(|row| row["node"] == node);
    row.and_then(|row| row["id"].as_u64()).context("no id")
}

/// How a link names the component `a.example`.
fn destination(via: &Node) -> Result<(&'static str, u64)> {
    let listed = via.query(&["components", "--domain", "a.example"])?;
    let registration = listed["components"][0]["connection"].as_u64();
    Ok(("a.example", registration.context("it is not listed")?))
}

/// A forged message to `a.example`.
fn forged(body: &str) -> String {
    format!("<message from='b.example' to='a.example'><body>{body}</body></message>")
}

/// Those of `calls` that any of `nodes` accepts when `intruder` claims `name` and `id`.
fn accepted(
    nodes: &[Node],
    intruder: &Intruder,
    (name, id): (&str, u64),
    calls: &[&str],
) -> Result<Vec<String>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut accepted = Vec::new();
    for node in nodes {
        let identity = ForgedIdentity::to(node, name, id)?;
        runtime.block_on(async {
            let channel = intruder.connect(&identity.to.0).await?;
            for call in calls {
                if Intruder::call(&channel, call, &identity).await.is_ok() {
                    accepted.push(format!("{call} by {}", node.name()));
                }
            }
            anyhow::Ok(())
        })?;
    }
    Ok(accepted)
}

/// The message with which a call is refused.
fn refusal(intruder: &Intruder, identity: &ForgedIdentity, call: &str) -> Result<String> {
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(async {
        let channel = intruder.connect(&identity.to.0).await?;
        let refused = Intruder::call(&channel, call, identity).await.err();
        let refused = refused.with_context(|| format!("{call} was heard"))?;
        Ok(refused.message().to_owned())
    })
}

/// The names of the calls in the protocol between nodes.
fn calls_of_peers() -> Vec<&'static str> {
    let protocol = [
        include_str!("../../../proto/switchyard/peer/v1/raft.proto"),
        include_str!("../../../proto/switchyard/peer/v1/link.proto"),
        include_str!("../../../proto/switchyard/peer/v1/events.proto"),
        include_str!("../../../proto/switchyard/peer/v1/history.proto"),
        include_str!("../../../proto/switchyard/peer/v1/rooms.proto"),
        include_str!("../../../proto/switchyard/peer/v1/symptoms.proto"),
        include_str!("../../../proto/switchyard/traffic/v1/traffic.proto"),
    ];
    let lines = protocol.into_iter().flat_map(str::lines);
    let calls = lines.filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
    calls.collect()
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_g1_nodes_accept_calls_only_from_current_members() -> Result<()> {
    let mut all = CALLS.to_vec();
    let mut known = calls_of_peers();
    all.sort_unstable();
    known.sort_unstable();
    ensure!(all == known, "the protocol has other calls: {known:?}");
    // Any node with a certificate may ask to join, unless it was removed.
    let but_join: Vec<&str> = all.iter().copied().filter(|call| *call != "Join").collect();

    start_with_certificates(3, &["node4", "node9"])?.run(|cluster| {
        let dir = certificates_of(cluster);
        let certificate = |name: &str| Intruder::with_certificate(&dir, name);
        let new = add_with_certificate(cluster)?;
        cluster.start_all()?;
        let (former, other) = (id_of(&cluster[0], "node4")?, id_of(&cluster[0], "node2")?);
        let mut a = cluster[0].connect("a.example")?;
        let mut b = cluster[1].connect("b.example")?;

        // A learner is a member, and has no vote.
        let leading = ["AppendEntries", "Vote", "InstallSnapshot"];
        let learner = ("node4", former);
        let led = accepted(&cluster[..3], &certificate("node4")?, learner, &leading)?;
        ensure!(led.is_empty(), "a learner led: {led:?}");

        // A link that it opened as a member stops working once it is removed.
        let runtime = tokio::runtime::Runtime::new()?;
        let identity = ForgedIdentity::to(&cluster[0], "node4", former)?;
        let to = destination(&cluster[0])?;
        let (_channel, mut link) = runtime.block_on(async {
            let channel = certificate("node4")?.connect(&identity.to.0).await?;
            let mut link = Intruder::open_link(&channel, &identity).await?;
            link.write(to, &forged("from a member")).await?;
            anyhow::Ok((channel, link))
        })?;
        a.receive_message("from a member")?;
        let removed = cluster[0].cluster(&["remove", "node4"])?;
        ensure!(removed.code == 0, "{removed:?}");
        cluster[new].wait_exit()?;
        cluster[0].wait_for_log("Node was removed permanently")?;
        // The stream may have ended.
        let _ = runtime.block_on(link.write(to, "</message></oops>"));
        const UNKNOWN_ID: u64 = 77;
        let intruders: [(&str, (&str, u64), &[&str]); 7] = [
            ("node4", ("node4", former), &all),
            ("node4", ("node4", UNKNOWN_ID), &all),
            // Another name in its certificate does not help.
            ("node4", ("localhost", UNKNOWN_ID), &all),
            ("node4", ("node2", other), &all),
            ("node9", ("node9", UNKNOWN_ID), &but_join),
            ("node9", ("node2", other), &all),
            // A member's name with the wrong id.
            ("node2", ("node2", UNKNOWN_ID), &but_join),
        ];
        for (shown, identity, calls) in intruders {
            let accepted = accepted(&cluster[..3], &certificate(shown)?, identity, calls)?;
            ensure!(accepted.is_empty(), "{shown} as {identity:?}: {accepted:?}");
        }

        // A removed node must not rejoin under another name. Calls with unlimited message sizes
        // refuse non-members before decoding, because memory is reserved as soon as a size is
        // announced.
        for (shown, name, call, words) in [
            ("node4", "node4", "Join", "node4 was removed"),
            ("node4", "localhost", "Join", "node4 was removed"),
            ("node9", "node9", "AppendEntries", "belongs to no member"),
            ("node9", "node2", "Vote", "belongs to no member"),
            ("node9", "node9", "InstallSnapshot", "belongs to no member"),
            ("node9", "node9", "Open", "belongs to no member"),
        ] {
            let identity = ForgedIdentity::to(&cluster[1], name, UNKNOWN_ID)?;
            let refusal = refusal(&certificate(shown)?, &identity, call)?;
            ensure!(
                refusal.contains(words),
                "{shown} as {name}, {call}: {refusal}"
            );
        }

        // Control: the same client is accepted with a member's identity.
        let member = ("node2", other);
        let harmless = ["Hello", "Progress", "ReadIndex"];
        let accepted = accepted(&cluster[..3], &certificate("node2")?, member, &harmless)?;
        ensure!(
            accepted.len() == 5,
            "a member is heard, by its leader most: {accepted:?}"
        );

        // Nobody was drained or removed, and no stream was broken.
        let status = cluster[0].query(&["cluster", "status"])?;
        let nodes = status["nodes"].as_array().context("no nodes")?;
        let is_well = |row: &serde_json::Value| row["alive"] == true && row["drained"] == false;
        ensure!(nodes.len() == 3 && nodes.iter().all(is_well), "{status}");
        a.send_message("b.example", "still there")?;
        b.receive_message("still there")?;
        b.send_message("a.example", "so am I")?;
        a.receive_message("so am I")?;
        let mut c = cluster[2].connect("c.example")?;
        b.send_message("c.example", "and there")?;
        c.receive_message("and there").map(drop)
    })
}

/// Listens on the address of node `at` under the name `called`, and reports `identity` as the only
/// voter. Checks that none of the `asked` nodes accepts `identity` as leader.
fn try_forged_vote(
    cluster: &Cluster,
    asked: &[usize],
    at: usize,
    identity: (&str, u64),
    called: &str,
) -> Result<()> {
    let dir = certificates_of(cluster);
    let address = cluster[at].config().peers;
    let vote = ForgedIdentity::to(&cluster[asked[0]], identity.0, identity.1)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let impostor = runtime.block_on(Impostor::start((&dir, identity.0), address, called, vote))?;
    let intruder = Intruder::with_certificate(&dir, identity.0)?;
    for &node in asked {
        let nodes = &cluster[node..=node];
        let accepted = accepted(nodes, &intruder, identity, &["Vote", "AppendEntries"])?;
        ensure!(
            accepted.is_empty(),
            "{identity:?} as {called}: {accepted:?}"
        );
    }
    ensure!(impostor.asked() > 0, "nobody has asked {identity:?}");
    Ok(())
}

/// A node asks its peers about an unknown caller. It trusts no peer's statement about itself, or
/// under another node's name.
#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_g1_a_forged_membership_grants_no_vote() -> Result<()> {
    start_with_certificates(3, &["node4"])?.run(|cluster| {
        let new = add_with_certificate(cluster)?;
        cluster.start_all()?;
        let learner = id_of(&cluster[0], "node4")?;
        cluster[new].kill();
        // A member without a vote.
        try_forged_vote(cluster, &[0, 1, 2], new, ("node4", learner), "node4")?;

        let gone = (cluster.leader()? + 1) % 3;
        let initial_member = cluster[gone].name().to_owned();
        let others: Vec<usize> = (0..3).filter(|index| *index != gone).collect();
        let removed = cluster[others[0]].cluster(&["remove", &initial_member])?;
        ensure!(removed.code == 0, "{removed:?}");
        cluster[gone].wait_exit()?;
        // In the name of a member.
        let member = cluster[others[1]].name().to_owned();
        try_forged_vote(cluster, &others, gone, (&initial_member, 666), &member)?;
        cluster[others[0]].connect("a.example")?.close()
    })
}

/// Calls and claims that a node made as a member lose their effect once it is removed.
#[test]
fn contract_g1_a_removal_also_ends_earlier_calls_and_claims() -> Result<()> {
    const UNKNOWN_ID: u64 = 666;
    start_with_certificates(3, &[])?.run(|cluster| {
        let leader = cluster.leader()?;
        let (gone, other) = ((leader + 1) % 3, (leader + 2) % 3);
        let name = cluster[gone].name().to_owned();
        let id = id_of(&cluster[leader], &name)?;
        cluster[gone].kill();

        let dir = certificates_of(cluster);
        let address = cluster[gone].config().peers;
        let runtime = tokio::runtime::Runtime::new()?;
        let unknown = ForgedIdentity::to(&cluster[other], &name, UNKNOWN_ID)?;
        let impostor = Impostor::start((&dir, &name), address, &name, unknown);
        runtime.block_on(impostor)?;
        let intruder = Intruder::with_certificate(&dir, &name)?;
        let vote = |node: usize| {
            accepted(
                &cluster[node..=node],
                &intruder,
                (&name, UNKNOWN_ID),
                &["Vote"],
            )
        };
        // A member's report of the voters is trusted.
        ensure!(!vote(other)?.is_empty(), "a member is not believed");

        let identity = ForgedIdentity::to(&cluster[leader], &name, id)?;
        let channel = runtime.block_on(intruder.connect(&identity.to.0))?;
        // Keep one of these calls in flight at all times.
        let add_repeatedly = |_| {
            let (channel, identity, name) = (channel.clone(), identity.clone(), name.clone());
            runtime.spawn(async move {
                loop {
                    let added =
                        Intruder::add(&channel, &identity, &name, &address.to_string()).await;
                    match added {
                        Err(refused) if !refused.message().contains("was removed") => {}
                        last => return last.is_ok(),
                    }
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            })
        };
        let adding: Vec<_> = (0..4).map(add_repeatedly).collect();
        let (proceed, may_proceed) = tokio::sync::oneshot::channel::<()>();
        let (begun, has_begun) = tokio::sync::oneshot::channel::<()>();
        let installing = runtime.spawn({
            let (channel, identity) = (channel.clone(), identity.clone());
            async move {
                let proceed = async {
                    let _ = begun.send(());
                    drop(may_proceed.await);
                };
                Intruder::install(&channel, &identity, proceed).await
            }
        });

        runtime.block_on(has_begun)?;
        // The leader receives this after the start of the snapshot, on the same connection.
        let _ = runtime.block_on(Intruder::call(&channel, "Hello", &identity));

        let removed = cluster[other].cluster(&["remove", &name])?;
        ensure!(removed.code == 0, "{removed:?}");
        let _ = proceed.send(());
        for adding in adding {
            let ended = runtime.block_on(async { tokio::time::timeout(TIMEOUT, adding).await });
            ensure!(!ended??, "it has taken itself in again");
        }
        let refusal = runtime.block_on(installing)?;
        ensure!(refusal.message().contains("was removed"), "{refusal}");
        for node in [leader, other] {
            let accepted = vote(node)?;
            ensure!(accepted.is_empty(), "it has a vote: {accepted:?}");
        }
        let status = cluster[other].query(&["cluster", "status"])?;
        let nodes = status["nodes"].as_array().context("no nodes")?;
        ensure!(nodes.len() == 2, "{status}");
        cluster[other].connect("a.example")?.close()
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_g1_a_removed_node_with_a_certificate_comes_back_when_an_operator_adds_it() -> Result<()>
{
    start_with_certificates(3, &[])?.run(|cluster| {
        let leader = cluster.leader()?;
        let (via, name) = ((leader + 1) % 3, cluster[leader].name().to_owned());
        let removed = cluster[via].cluster(&["remove", &name])?;
        ensure!(removed.code == 0, "{removed:?}");
        cluster[leader].wait_exit()?;
        cluster[leader].wipe()?;
        cluster[leader].start()?;
        cluster[leader].wait_for_log("to admit it again")?;
        let address = cluster[leader].config().advertise.to_string();
        let added = cluster[via].cluster(&["add", &name, &address])?;
        ensure!(added.code == 0, "{added:?}");
        cluster[leader].wait_ready()?;
        let mut back = cluster[leader].connect("back.example")?;
        let mut other = cluster[via].connect("other.example")?;
        back.send_message("other.example", "back")?;
        other.receive_message("back").map(drop)
    })
}

/// Writes a CRL with the certificate of `node3`.
const REVOKE: &str = "set -e
cat > revoke.cnf <<END
[ca]
default_ca = cluster
[cluster]
certificate = ca.pem
private_key = ca.key
database = revoked.txt
crlnumber = revoked.number
crl_extensions = extensions
default_md = sha256
[extensions]
authorityKeyIdentifier = keyid:always
END
touch revoked.txt
test -e revoked.number || echo 01 > revoked.number
openssl ca -config revoke.cnf -revoke node3.pem
openssl ca -config revoke.cnf -gencrl -crldays 3650 -out revoked.pem
";

/// Revokes the certificate of `node3`, and reloads every node with the CRL.
fn revoke(cluster: &Cluster) -> Result<()> {
    let dir = certificates_of(cluster);
    let output = Command::new("sh")
        .args(["-c", REVOKE])
        .current_dir(&dir)
        .output();
    let output = output.context("there is no shell")?;
    ensure!(output.status.success(), "{output:?}");
    let lists = format!(
        "crl_files = [{:?}]\n",
        dir.join("revoked.pem").display().to_string()
    );
    for node in cluster.iter() {
        node.reload(|text| text + &lists)?;
    }
    Ok(())
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_g1_a_revoked_certificate_ends_its_connections() -> Result<()> {
    let openssl = Command::new("openssl").arg("version").output();
    if let Err(error) = openssl {
        return skipped("revocation by OpenSSL", &error.into());
    }
    start_with_certificates(3, &[])?.run(|cluster| {
        let runtime = tokio::runtime::Runtime::new()?;
        let stolen = Intruder::with_certificate(&certificates_of(cluster), "node3")?;
        let identity = ForgedIdentity::to(&cluster[0], "node3", id_of(&cluster[0], "node3")?)?;
        let mut a = cluster[0].connect("a.example")?;
        let mut b = cluster[1].connect("b.example")?;
        let to = destination(&cluster[0])?;
        let (channel, mut link) = runtime.block_on(async {
            let channel = stolen.connect(&identity.to.0).await?;
            let mut link = Intruder::open_link(&channel, &identity).await?;
            link.write(to, &forged("forged")).await?;
            anyhow::Ok((channel, link))
        })?;
        // A member's certificate gives full access until it is revoked.
        a.receive_message("forged")?;

        revoke(cluster)?;
        runtime.block_on(async {
            tokio::time::timeout(TIMEOUT, link.ended()).await?;
            let again = Intruder::call(&channel, "Hello", &identity).await;
            ensure!(again.is_err(), "it is heard again");
            anyhow::Ok(())
        })?;
        cluster[0].wait_for_log("certificate is no longer trusted")?;
        // The node is cut off as if it had died. The others continue.
        eventually("node3 to be given up", TIMEOUT, || {
            let status = cluster[0].query(&["cluster", "status"])?;
            let nodes = status["nodes"].as_array().context("no nodes")?;
            let alive = nodes.iter().filter(|row| row["alive"] == true).count();
            ensure!(alive == 2, "{status}");
            Ok(())
        })?;
        a.send_message("b.example", "without it")?;
        b.receive_message("without it")?;
        let mut new = eventually("registrations to go on", TIMEOUT, || {
            cluster[1].connect("new.example")
        })?;
        a.send_message("new.example", "new")?;
        new.receive_message("new").map(drop)
    })
}
