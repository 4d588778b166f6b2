//! Contract G2: forwarded stanzas stay within the limits of the JDK's parser, and keep their
//! meaning if attributes are looked up by local name. Skipped without a JDK.

use std::env;
use std::fs::OpenOptions;
use std::io::Write;

use crate::checks::check_forwarding;
use crate::corpus::corpus;
use crate::framed::{END, HEADER, PLAIN_HEADER};
use crate::process::{ParserProcess, Verdict};

#[test]
fn contract_g2_the_jdk_reads_what_is_forwarded_as_it_was_meant() {
    let Some(mut jdk) = ParserProcess::jdk() else {
        report_skip("XML checks against the JDK: java or javac is missing");
        return;
    };
    for case in corpus("elements") {
        check_forwarding(HEADER, &case.bytes, &mut |document| jdk.seen(document));
    }
    // The limits in docs/reference/limits.md are the JDK's own, so it refuses anything just above
    // them.
    let name = "n".repeat(1001);
    let attributes: String = (0..201).map(|i| format!(" a{i}=''")).collect();
    for (what, stanza) in [
        ("name", format!("<{name}/>")),
        (
            "depth",
            format!("{}{}", "<a>".repeat(100), "</a>".repeat(100)),
        ),
        ("attributes", format!("<a{attributes}/>")),
        ("sender", "<a xml:from='b' from='a'/>".to_owned()),
    ] {
        let verdict = jdk.parse(format!("{PLAIN_HEADER}{stanza}{END}").as_bytes());
        assert!(
            matches!(verdict, Verdict::Refused(_)),
            "{what}: {verdict:?}"
        );
    }
}

/// Fails if `SWITCHYARD_NO_SKIP` is `1`. Otherwise adds `reason` to the file that
/// `SWITCHYARD_SKIPPED` names.
fn report_skip(reason: &str) {
    let is_required = env::var_os("SWITCHYARD_NO_SKIP").is_some_and(|value| value == "1");
    assert!(!is_required, "must not be skipped: {reason}");
    // The test harness hides the output of `eprintln!` when a test passes.
    let mut stderr = std::io::stderr();
    writeln!(stderr, "skipped: {reason}").unwrap();
    if let Some(path) = env::var_os("SWITCHYARD_SKIPPED") {
        let file = OpenOptions::new().append(true).create(true).open(path);
        writeln!(file.unwrap(), "{reason}").unwrap();
    }
}
