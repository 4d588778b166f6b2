//! `cluster secret` and `cluster ca`. Neither needs a running node.

use std::path::Path;

use anyhow::{Context, anyhow};

use crate::cli::args::CaArgs;
use crate::cli::exit::Failure;
use crate::cli::output::print;
use crate::config::{self, read_secret_file};
use crate::tls::{ClusterCa, ClusterSecret};

/// Prints a new secret.
pub(super) fn print_secret() -> anyhow::Result<()> {
    print(&(ClusterSecret::generate()? + "\n"))
}

/// Prints the CA of each secret.
pub(super) fn print_ca(args: &CaArgs) -> Result<(), Failure> {
    let pem = match &args.config {
        Some(file) => ca_of_config(file)?,
        None => {
            let all = args.secret_files.iter().map(|file| ca_of_secret(file));
            let all = all.collect::<anyhow::Result<String>>();
            // The path is not shown, because it may be the secret by mistake.
            all.context("--secret-file").map_err(Failure::Option)?
        }
    };
    Ok(print(&pem)?)
}

fn ca_of_config(file: &Path) -> Result<String, Failure> {
    let config = config::load(file)?.config;
    match config.cluster_ca() {
        Some(ca) => Ok(ca.pem().to_owned()),
        None => Err(Failure::Option(anyhow!(
            "{} has no cluster.secret_file or cluster.secret_env (with [cluster.tls], the CA is its cacertfile)",
            file.display()
        ))),
    }
}

fn ca_of_secret(file: &Path) -> anyhow::Result<String> {
    let (secret, _mode) = read_secret_file(file)?;
    let ca = ClusterCa::derive(&[ClusterSecret::new(&secret)?])?;
    Ok(ca.pem().to_owned())
}
