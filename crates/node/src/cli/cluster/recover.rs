//! `switchyard cluster recover`: starts a new cluster from one node after a permanent loss of
//! quorum.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use switchyard_registry::Recovery;
use tokio_rustls::rustls::pki_types::UnixTime;

use crate::cli::api_client::block_on;
use crate::cli::args::RecoverArgs;
use crate::cli::exit::CommandError;
use crate::cli::output::{paragraph, print};
use crate::process::print_stderr;
use crate::tls::expiry::CertificateFile;
use crate::{config, serve};

/// Makes the node of a configuration file the only member of a new cluster.
pub(super) fn run(args: &RecoverArgs) -> Result<(), CommandError> {
    let config = config::load(&args.config)?.config;
    check_certificates(&config.certificates)?;
    let settings = serve::registry_settings(&config);
    check_user(&settings.data_dir, &args.config)?;
    let node = &settings.node;
    Ok(block_on(async {
        let recovery = Recovery::prepare(settings.clone()).await?;
        if recovery.left_behind().next().is_none() {
            return print(&format!(
                "{node} is already the only node of its cluster: start it\n"
            ));
        }
        print_stderr(&warning(node, &recovery));
        if !args.yes {
            confirm()?;
        }
        let cluster = recovery.execute().await?;
        print(&format!(
            "{node} is the first node of a new cluster, {cluster}. Next:\n{}",
            next_steps(&settings)
        ))
    })?)
}

/// Rejects recovery if a cluster certificate has expired, because that alone makes all other nodes
/// look lost.
fn check_certificates(files: &[CertificateFile]) -> anyhow::Result<()> {
    let now = UnixTime::now().as_secs();
    for it in files.iter().filter(|it| it.key.starts_with("cluster.")) {
        ensure!(
            it.days_left(now).is_some(),
            "{} ({}) has expired, which may be why the other nodes are unreachable: renew it and restart this node",
            it.key,
            it.file.display()
        );
    }
    Ok(())
}

/// Requires the owner of the data directory, because the node could not read files that another
/// user writes there.
fn check_user(data_dir: &Path, config: &Path) -> anyhow::Result<()> {
    let owner = match fs::metadata(data_dir.join("identity")) {
        Ok(identity) if identity.uid() != rustix::process::geteuid().as_raw() => identity.uid(),
        _ => return Ok(()),
    };
    bail!(
        "{} belongs to another user, who could not read the recovered files; run: sudo -E -u {} switchyard \
         cluster recover --config {}",
        data_dir.display(),
        config::user_name(owner).unwrap_or_else(|| format!("'#{owner}'")),
        config.display()
    )
}

fn warning(node: &str, recovery: &Recovery) -> String {
    let head = format!("this makes {node} the only node of a NEW cluster, without");
    let others = recovery.left_behind();
    let others = others.map(|(name, state)| paragraph(&format!("         {name}: "), state));
    let (others, copy) = (others.collect::<String>(), recovery.backup_path());
    let points = [
        "Do this only if a majority of the voters is permanently lost, and on one node only. If they can be \
         restarted, restart them instead.",
        "If they are only unreachable from here, the result is two clusters whose components cannot reach each \
         other.",
        "Changes that were not replicated to this node, such as the removal of a node, are lost.",
        &format!(
            "Nothing is deleted: the current files are kept in {}",
            copy.display()
        ),
    ];
    paragraph("WARNING: ", &head) + &others + &points.map(|point| paragraph("  - ", point)).concat()
}

fn confirm() -> anyhow::Result<()> {
    print_stderr("Type \"yes\" to continue: ");
    let mut answer = String::new();
    let read = std::io::stdin().read_line(&mut answer);
    if read.context("cannot read the answer")? == 0 {
        print_stderr("\n");
    }
    ensure!(
        answer.trim().eq_ignore_ascii_case("yes"),
        "nothing was changed: answer \"yes\", or give --yes"
    );
    Ok(())
}

fn next_steps(settings: &switchyard_registry::Config) -> String {
    let seeds = format!("seeds = [\"{}\"]", settings.advertise);
    let entry = match settings.seeds {
        None => format!(
            "Nodes in cluster.members keep their configuration; others need {seeds} in [cluster]."
        ),
        Some(_) => format!("Each needs {seeds} in [cluster], and no members."),
    };
    let start = format!("Start {} with its configuration unchanged.", settings.node);
    let join = format!("Start the other nodes, or new ones, each with an empty data_dir. {entry}");
    let check = "Check that \"switchyard cluster status\" shows them.";
    paragraph("  1. ", &start) + &paragraph("  2. ", &join) + &paragraph("  3. ", check)
}
