//! Compiles what nodes say to each other, for those who say it without being one, and lists all protocols.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

const PROTO_ROOT: &str = "../proto";
const PEER: [&str; 7] = [
    "switchyard/peer/v1/events.proto",
    "switchyard/peer/v1/raft.proto",
    "switchyard/peer/v1/link.proto",
    "switchyard/peer/v1/history.proto",
    "switchyard/peer/v1/rooms.proto",
    "switchyard/peer/v1/symptoms.proto",
    "switchyard/traffic/v1/traffic.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={PROTO_ROOT}");
    let descriptors = protox::compile(PEER, [PROTO_ROOT])?;
    tonic_prost_build::configure()
        .extern_path(".switchyard.events.v1.Event", "()")
        .compile_fds(descriptors)?;
    let list = Path::new(&env::var("OUT_DIR")?).join("protocols.txt");
    Ok(fs::write(
        list,
        list_protocols()?.into_iter().collect::<String>(),
    )?)
}

/// A line for each call, field and constant of all protocols, with all of it that another program relies on.
fn list_protocols() -> Result<BTreeSet<String>, Box<dyn Error>> {
    let mut compiler = protox::Compiler::new([PROTO_ROOT])?;
    let pool = compiler
        .open_files(files(Path::new(PROTO_ROOT))?)?
        .descriptor_pool();
    let mut lines = BTreeSet::new();
    for service in pool.services() {
        lines.extend(service.methods().map(|call| {
            let stream = |is_stream| if is_stream { "stream " } else { "" };
            format!(
                "{}({}{}) returns ({}{})\n",
                call.full_name(),
                stream(call.is_client_streaming()),
                call.input().name(),
                stream(call.is_server_streaming()),
                call.output().name()
            )
        }));
    }
    for message in pool.all_messages() {
        lines.extend(message.fields().map(|field| {
            let (name, number, kind) = (field.full_name(), field.number(), field.kind());
            let label = match field.containing_oneof() {
                Some(oneof) => format!(", one of {}", oneof.name()),
                None if field.is_list() => ", repeated".to_owned(),
                None => String::new(),
            };
            format!("{name} = {number}: {kind:?}{label}\n")
        }));
    }
    for constants in pool.all_enums() {
        lines.extend(
            constants
                .values()
                .map(|it| format!("{} = {}\n", it.full_name(), it.number())),
        );
    }
    Ok(lines)
}

fn files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        match entry?.path() {
            path if path.is_dir() => found.extend(files(&path)?),
            path if path.extension().is_some_and(|it| it == "proto") => found.push(path),
            _ => {}
        }
    }
    Ok(found)
}
