use std::fmt::Write as _;

use super::args::CertsArgs;
use super::certificates::{CertificateDirectory, Outcome};
use super::output::print;

/// Makes the certificates of a cluster, and says what to write into the configuration.
pub(super) fn run(args: &CertsArgs) -> anyhow::Result<()> {
    let files = CertificateDirectory::open(&args.dir)?;
    let outcomes = files.complete(&args.nodes, &args.hosts, args.days)?;
    let mut text = String::new();
    // Into a string that cannot fail.
    for (name, outcome) in &outcomes {
        let done = match outcome {
            Outcome::Kept => "kept",
            Outcome::Made => "made",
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
        "\nThis CA is for tests and small clusters: anyone who has ca.key can add a node to\nthe \
         cluster. Keep it off the nodes, give each node only its own files and ca.pem, and issue \
         new\ncertificates before these expire.\n",
    );
    print(&text)
}
