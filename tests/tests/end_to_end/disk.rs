//! Disks that are full, read-only, damaged or lost. The node exits or refuses to start, and logs
//! the cause and the remedy. The others continue (contract D1, R5).

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use switchyard_tests::{Cluster, Node, SHORT_LEASE, SmallDisk, TIMEOUT, eventually, skipped};

/// An upper bound on the registrations that still fit into the log's allocated space.
const MANY: usize = 5000;

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn a_node_whose_disk_is_full_or_read_only_exits_with_a_reason_and_recovers() -> Result<()> {
    let cluster = Cluster::prepare_linked(3, SHORT_LEASE)?;
    let mut disks = Vec::new();
    for node in cluster.iter() {
        match SmallDisk::mount(&node.config().data_dir, 8) {
            Ok(disk) => disks.push(disk),
            Err(error) => return skipped("full and read-only disks", &error),
        }
    }
    cluster.run(|cluster| {
        cluster.start_all()?;
        for is_leader in [true, false] {
            let victim = (cluster.leader()? + usize::from(!is_leader)) % 3;
            fill_up(cluster, victim, &disks[victim])
                .with_context(|| format!("{}, leader: {is_leader}", cluster[victim].name()))?;
        }
        disks[0].set_read_only(false)?;
        cluster[0].terminate()?;
        disks[0].set_read_only(true)?;
        cluster[0].start()?;
        expect_end(&mut cluster[0], &["Read-only file system"])?;
        disks[0].set_read_only(false)?;
        cluster.start_all()
    })
}

fn fill_up(cluster: &mut Cluster, victim: usize, disk: &SmallDisk) -> Result<()> {
    let stayed = (victim + 1) % 3;
    let steady = cluster[stayed].connect("steady.example")?;
    disk.fill()?;
    let mut connected = Vec::new();
    for number in 0..MANY {
        match cluster[victim].connect(&format!("many{number}.example")) {
            Ok(component) => connected.push(component),
            Err(_) => break,
        }
    }
    eprintln!("{} components on a full disk", connected.len());
    expect_end(&mut cluster[victim], &["No space left on device"])?;
    // The others continue, and remove that node's components.
    let fresh = eventually("the others to go on", TIMEOUT, || {
        cluster[stayed].connect("fresh.example")
    })?;
    lists(cluster, &[stayed], &["fresh.example", "steady.example"])?;
    // Its startup writes may or may not fit into the log's allocated space.
    cluster[victim].start()?;
    if cluster[victim].wait_ready().is_err() {
        expect_end(&mut cluster[victim], &["No space left on device"])?;
    }
    cluster[victim].kill();

    disk.free()?;
    cluster[victim].start()?;
    cluster[victim].wait_ready()?;
    let again = cluster[victim].connect("again.example")?;
    let expected = ["again.example", "fresh.example", "steady.example"];
    lists(cluster, &[0, 1, 2], &expected)?;
    [again, fresh, steady]
        .into_iter()
        .try_for_each(|c| c.close())?;
    lists(cluster, &[0, 1, 2], &[])
}

/// Expects the node to exit, with its data directory and these words in its last log line.
fn expect_end(node: &mut Node, words: &[&str]) -> Result<()> {
    let status = node.wait_exit()?;
    ensure!(status.code() == Some(1), "{status}");
    let log = node.log();
    let last = log.lines().last().unwrap_or_default();
    let dir = node.config().data_dir.display().to_string();
    for word in words.iter().copied().chain([dir.as_str()]) {
        ensure!(last.contains(word), "no {word:?} in {last:?}");
    }
    Ok(())
}

/// Waits until these nodes list these domains.
fn lists(cluster: &Cluster, nodes: &[usize], expected: &[&str]) -> Result<()> {
    for node in nodes.iter().map(|node| &cluster[*node]) {
        eventually("the right table", TIMEOUT, || {
            let listed = node.query(&["components"])?;
            let rows = listed["components"].as_array().context("no components")?;
            let domains: Vec<_> = rows.iter().filter_map(|r| r["domain"].as_str()).collect();
            ensure!(domains == expected, "{}: {listed}", node.name());
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn a_damaged_snapshot_or_identity_is_kept_and_reported_with_the_remedy() -> Result<()> {
    let mut cluster = Cluster::prepare_linked(1, SHORT_LEASE)?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let node = &mut cluster[0];
        let data_dir = node.config().data_dir.clone();
        let damaged = ["is damaged", "remove the whole data directory"];
        let newer = ["another version", "empty the data directory"];
        for (name, contents, words) in [
            ("snapshot", &[0; 64][..], damaged),
            ("snapshot", b"SWYSNAP1 and a wrong checksum", damaged),
            ("snapshot", b"SWYSNAP2", newer),
            ("identity", b"\xff", ["it is not text", damaged[1]]),
        ] {
            node.kill();
            fs::write(data_dir.join(name), contents)?;
            node.start()?;
            expect_end(node, &words)?;
            ensure!(fs::read(data_dir.join(name))? == contents);
            fs::remove_dir_all(&data_dir)?;
            node.start()?;
            node.wait_ready()?;
        }
        Ok(())
    })
}

/// Damage to the files of a stopped node.
#[derive(Debug, Clone, Copy)]
enum Damage {
    /// The log is truncated.
    Torn,
    /// The end of the log is zeros.
    Zeroed,
    /// Bytes throughout the log are flipped.
    Garbled,
    /// The log is gone.
    NoLog,
    /// Everything is gone.
    Lost,
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn a_node_whose_log_is_damaged_never_has_a_wrong_table() -> Result<()> {
    let mut cluster = Cluster::prepare_linked(3, SHORT_LEASE)?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let damages = [
            Damage::Torn,
            Damage::Zeroed,
            Damage::Garbled,
            Damage::NoLog,
            Damage::Lost,
        ];
        for (round, damage) in damages.into_iter().enumerate() {
            damage_and_recover(cluster, round, damage).with_context(|| format!("{damage:?}"))?;
        }
        Ok(())
    })
}

fn damage_and_recover(cluster: &mut Cluster, round: usize, damage: Damage) -> Result<()> {
    // Alternate between the leader and a follower.
    let victim = (cluster.leader()? + round % 2) % 3;
    let stayed = (victim + 1) % 3;
    let names = [0, 1, 2].map(|i| format!("c{i}.example"));
    let near = cluster[stayed].connect(&names[0])?;
    let _lost = cluster[victim].connect("lost.example")?;
    cluster[victim].kill();
    let data_dir = cluster[victim].config().data_dir.clone();
    apply_damage(damage, &data_dir).context("damaging it")?;
    let far = eventually("the others to go on", TIMEOUT, || {
        cluster[stayed].connect(&names[1])
    })?;

    cluster[victim].start()?;
    if let Err(error) = cluster[victim].wait_ready() {
        eprintln!("{damage:?}: {error:#}");
        expect_end(
            &mut cluster[victim],
            &["damaged", "remove the whole data directory"],
        )?;
        fs::remove_dir_all(&data_dir)?;
        cluster[victim].start()?;
        cluster[victim].wait_ready()?;
    }
    let back = cluster[victim].connect(&names[2])?;
    lists(cluster, &[0, 1, 2], &names.each_ref().map(String::as_str))?;
    [near, far, back].into_iter().try_for_each(|c| c.close())?;
    lists(cluster, &[0, 1, 2], &[])
}

fn apply_damage(damage: Damage, data_dir: &Path) -> Result<()> {
    const END: u64 = 64 * 1024;
    let path = data_dir.join("registry.redb");
    match damage {
        Damage::NoLog => return Ok(fs::remove_file(path)?),
        Damage::Lost => return Ok(fs::remove_dir_all(data_dir)?),
        Damage::Torn | Damage::Zeroed | Damage::Garbled => {}
    }
    let log = OpenOptions::new().read(true).write(true).open(path)?;
    let length = log.metadata()?.len();
    let end = length.saturating_sub(END);
    match damage {
        Damage::Torn => log.set_len(end)?,
        Damage::Zeroed => log.write_all_at(&[0; END as usize], end)?,
        _ => {
            for at in (0..length).step_by(997) {
                let mut byte = [0];
                log.read_exact_at(&mut byte, at)?;
                log.write_all_at(&[!byte[0]], at)?;
            }
        }
    }
    Ok(())
}
