use std::fmt::Write as _;

use super::args::CertsArgs;
use super::certificate_directory::{CertificateDirectory, Outcome};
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
        "\nCopy ca.pem and each node's own two files to that node, and adjust the paths above.\n\
         Keep ca.key off the nodes: anyone who has it can add a node to the cluster.\n\
         Issue new certificates before these expire.\n",
    );
    print(&text)
}
