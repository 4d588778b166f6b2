//! The samples in the contributor guide are excerpts of code that is compiled and run.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use switchyard_tests::Cluster;

#[test]
fn contract_p2_a_message_waits_for_a_component_that_changes_its_node() -> Result<()> {
    simulate!();
    Cluster::start(3)?.run(|cluster| {
        let mut sender = cluster[0].connect("sender.test")?;
        cluster[1].connect("bot.test")?.close()?;
        sender.send_message("bot.test", "hello")?;
        cluster[2].connect("bot.test")?.receive_message("hello")?;
        Ok(())
    })
}

/// Each excerpt in a Rust block follows a comment with the path of its file.
#[test]
fn each_sample_in_the_contributor_guide_is_in_the_file_that_it_names() -> Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let page = fs::read_to_string(root.join("docs/internals/contributing.md"))?;
    let unspaced = |code: &str| code.split_whitespace().collect::<String>();
    ensure!(page.contains("```rust"), "the guide has no sample");
    for rest in page.split("```rust").skip(1) {
        let (block, _) = rest.split_once("```").context("a block has no end")?;
        let block = block.strip_prefix("\n// ").context("a block has no path")?;
        for excerpt in block.split("\n// ") {
            let (path, code) = excerpt.split_once('\n').context("a path has no code")?;
            let source = fs::read_to_string(root.join(path)).with_context(|| path.to_owned())?;
            ensure!(
                unspaced(&source).contains(&unspaced(code)),
                "{path} lacks:\n{code}"
            );
        }
    }
    Ok(())
}
