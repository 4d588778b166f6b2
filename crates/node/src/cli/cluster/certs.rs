//! `switchyard cluster certs`: creates a CA and the certificates that it issues.

use std::fmt::Write as _;
use std::fs;
use std::fs::{DirBuilder, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};

use crate::cli::args::CertsArgs;
use crate::cli::output::print;
use crate::tls::ca::{CertificateAuthority, LOCAL_HOSTS, Subject, days_from_now};

/// Creates the missing certificates, and prints the configuration that uses them.
pub(super) fn run(args: &CertsArgs) -> Result<()> {
    let files = CertificateDirectory::open(&args.dir)?;
    let outcomes = files.create_missing(&args.nodes, &args.hosts, args.days)?;
    let mut text = String::new();
    // Writing to a string cannot fail.
    for (name, outcome) in &outcomes {
        let done = match outcome {
            IssueOutcome::Kept => "kept",
            IssueOutcome::Created => "made",
        };
        let (certificate, key) = (files.certificate(name), files.key(name));
        let _ = writeln!(
            text,
            "{done} {} and {}",
            certificate.display(),
            key.display()
        );
    }
    for node in &args.nodes {
        let _ = write!(
            text,
            "\n# In the configuration of {node}, beside the rest of [cluster]:\n\
             [cluster.tls]\n\
             certfile = {:?}\n\
             keyfile = {:?}\n\
             cacertfile = {:?}\n",
            files.certificate(node).display().to_string(),
            files.key(node).display().to_string(),
            files.certificate("ca").display().to_string(),
        );
    }
    text.push_str(
        "\nCopy ca.pem and each node's own two files to that node, and adjust the paths above.\n\
         Keep ca.key off the nodes: anyone who has it can add a node to the cluster.\n\
         Issue new certificates before these expire.\n",
    );
    print(&text)
}

/// The file name of the operator's certificate. Not allowed as a node name.
const OPERATOR: &str = "operator";
/// The file name of the CA. Not allowed as a node name.
const CA_NAME: &str = "ca";

/// A directory with the certificates of a cluster.
#[derive(Debug)]
struct CertificateDirectory {
    path: PathBuf,
}

/// Whether a certificate had to be created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum IssueOutcome {
    /// It already existed, and is unchanged.
    Kept,
    Created,
}

impl CertificateDirectory {
    /// Opens the directory at `path`, and creates it with mode 0700 if necessary.
    fn open(path: &Path) -> Result<Self> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
        created.with_context(|| format!("cannot create {}", path.display()))?;
        let path = fs::canonicalize(path);
        Ok(Self {
            path: path.context("cannot find the directory")?,
        })
    }

    /// The path of the certificate for `name`.
    fn certificate(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}.pem"))
    }

    /// The path of the private key for `name`.
    fn key(&self, name: &str) -> PathBuf {
        self.path.join(format!("{name}.key"))
    }

    /// Creates whichever is missing of the CA, a certificate for each of `nodes`, and the
    /// operator's certificate. Never changes an existing file. Returns the outcome for each name.
    ///
    /// # Errors
    ///
    /// Fails if names collide, a certificate has no key, or a file cannot be read or written.
    fn create_missing(
        &self,
        nodes: &[String],
        hosts: &[String],
        days: u32,
    ) -> Result<Vec<(String, IssueOutcome)>> {
        self.check_names(nodes, hosts)?;
        let (ca, created) = self.load_or_create_ca()?;
        let mut outcomes = vec![(CA_NAME.to_owned(), created)];
        let local = LOCAL_HOSTS.map(str::to_owned);
        let hosts = [&local[..], hosts].concat();
        for node in nodes {
            let created = self.issue(&ca, &Subject::Node(node, &hosts), node, days)?;
            outcomes.push((node.clone(), created));
        }
        let created = self.issue(&ca, &Subject::Operator(OPERATOR), OPERATOR, days)?;
        outcomes.push((OPERATOR.to_owned(), created));
        Ok(outcomes)
    }

    /// Rejects reserved names, and any certificate that could impersonate another node by carrying
    /// its name.
    fn check_names(&self, nodes: &[String], hosts: &[String]) -> Result<()> {
        for node in nodes {
            let is_taken = [CA_NAME, OPERATOR].contains(&&**node) || LOCAL_HOSTS.contains(&&**node);
            ensure!(!is_taken, "{node} cannot be used as a node name here");
        }
        for host in hosts {
            let is_node = nodes.contains(host) || self.certificate(host).exists();
            if is_node && nodes != std::slice::from_ref(host) {
                bail!(
                    "--host {host} is the name of a node: only that node's certificate may \
                       carry it"
                );
            }
        }
        Ok(())
    }

    fn load_or_create_ca(&self) -> Result<(CertificateAuthority, IssueOutcome)> {
        let file = self.certificate(CA_NAME);
        let (key, is_new) = self.load_or_create_key(CA_NAME, file.exists())?;
        if is_new || !file.exists() {
            write(&file, &CertificateAuthority::certificate(&key)?, 0o644)?;
        }
        let outcome = if is_new {
            IssueOutcome::Created
        } else {
            IssueOutcome::Kept
        };
        Ok((CertificateAuthority::new(key), outcome))
    }

    fn issue(
        &self,
        ca: &CertificateAuthority,
        subject: &Subject<'_>,
        name: &str,
        days: u32,
    ) -> Result<IssueOutcome> {
        let file = self.certificate(name);
        let (key, _) = self.load_or_create_key(name, file.exists())?;
        if file.exists() {
            return Ok(IssueOutcome::Kept);
        }
        let certificate = ca.issue(subject, &key, days_from_now(days));
        let certificate = certificate.with_context(|| format!("no certificate for {name}"))?;
        write(&file, &certificate, 0o644)?;
        Ok(IssueOutcome::Created)
    }

    /// Returns the key of `name`, and whether it was created.
    fn load_or_create_key(&self, name: &str, has_certificate: bool) -> Result<(KeyPair, bool)> {
        let file = self.key(name);
        if file.exists() {
            let text = fs::read_to_string(&file);
            let text = text.with_context(|| format!("cannot read {}", file.display()))?;
            let key = KeyPair::from_pem(&text);
            // The error could quote the key.
            return match key {
                Ok(key) => Ok((key, false)),
                Err(_) => bail!("{} contains no usable key", file.display()),
            };
        }
        if has_certificate {
            bail!(
                "{} is missing, but its certificate exists: restore the key, or move the \
                 certificate away",
                file.display()
            );
        }
        let key =
            KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).context("cannot generate a key")?;
        write(&file, &key.serialize_pem(), 0o600)?;
        Ok((key, true))
    }
}

/// Creates a file with `mode`. Fails if it exists.
fn write(path: &Path, text: &str, mode: u32) -> Result<()> {
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn contract_a2_certificates_are_added_and_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let files = CertificateDirectory::open(&dir.path().join("tls")).unwrap();
        let names = |names: &[&str]| {
            names
                .iter()
                .map(|&name| name.to_owned())
                .collect::<Vec<_>>()
        };
        files.create_missing(&names(&["node1"]), &[], 30).unwrap();
        let before = ["ca", "node1", "operator"].map(|name| {
            let mode = fs::metadata(files.key(name)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{name}");
            (
                fs::read(files.key(name)).unwrap(),
                fs::read(files.certificate(name)).unwrap(),
            )
        });
        let outcomes = files
            .create_missing(&names(&["node1", "node2"]), &[], 30)
            .unwrap();
        let expected = [
            ("ca", IssueOutcome::Kept),
            ("node1", IssueOutcome::Kept),
            ("node2", IssueOutcome::Created),
            ("operator", IssueOutcome::Kept),
        ];
        assert_eq!(
            outcomes,
            expected.map(|(name, outcome)| (name.to_owned(), outcome))
        );
        let after = ["ca", "node1", "operator"].map(|name| {
            (
                fs::read(files.key(name)).unwrap(),
                fs::read(files.certificate(name)).unwrap(),
            )
        });
        assert_eq!(before, after);
        // No certificate may be able to impersonate another identity.
        for (nodes, hosts) in [
            (&["node3"][..], &["node2"][..]),
            (&["operator"], &[]),
            (&["node3", "node4"], &["node4"]),
        ] {
            files
                .create_missing(&names(nodes), &names(hosts), 30)
                .unwrap_err();
        }
        // With the CA key moved away, nothing can be issued and no new key replaces it.
        fs::rename(files.key("ca"), dir.path().join("safe")).unwrap();
        let error = files
            .create_missing(&names(&["node3"]), &[], 30)
            .unwrap_err();
        assert!(error.to_string().contains("ca.key is missing"), "{error}");
    }
}
