//! Compiles this crate's protobuf definitions, without `protoc`, and records the commit being
//! built.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use prost::Message as _;

const PROTO_ROOT: &str = "../../proto";
const EVENTS: &str = "switchyard/events/v1/events.proto";
const EVENT_COPIES: &str = "switchyard/peer/v1/events.proto";
const HISTORY: &str = "switchyard/peer/v1/history.proto";
const LINK: &str = "switchyard/peer/v1/link.proto";
const ROOMS: &str = "switchyard/peer/v1/rooms.proto";
const STATUS: &str = "switchyard/status/v1/status.proto";
const SYMPTOMS: &str = "switchyard/peer/v1/symptoms.proto";
const TRAFFIC: &str = "switchyard/traffic/v1/traffic.proto";

fn main() -> Result<(), Box<dyn Error>> {
    let commit = commit().unwrap_or_else(|| "unknown".to_owned());
    println!("cargo:rustc-env=SWITCHYARD_BUILT_FROM={commit}");
    for proto in [
        EVENTS,
        EVENT_COPIES,
        HISTORY,
        LINK,
        ROOMS,
        STATUS,
        SYMPTOMS,
        TRAFFIC,
    ] {
        println!("cargo:rerun-if-changed={PROTO_ROOT}/{proto}");
    }
    let link = protox::compile([HISTORY, LINK, ROOMS], [PROTO_ROOT])?;
    tonic_prost_build::configure()
        // Stanzas are slices of the frame they arrived in.
        .bytes(".switchyard.peer.v1.Parcel.stanzas")
        .bytes(".switchyard.peer.v1.DetourRequest.octets")
        .bytes(".switchyard.peer.v1.DetourResponse.octets")
        .bytes(".switchyard.peer.v1.rooms.Join.presence")
        .bytes(".switchyard.peer.v1.rooms.MergeRequest.removals")
        .bytes(".switchyard.peer.v1.rooms.MergeRequest.bounces")
        .bytes(".switchyard.peer.v1.rooms.SavedRecord.removals")
        .bytes(".switchyard.peer.v1.rooms.SavedRecord.bounces")
        .compile_fds(link)?;
    let symptoms = protox::compile([SYMPTOMS], [PROTO_ROOT])?;
    tonic_prost_build::configure()
        .btree_map(".")
        .compile_fds(symptoms)?;
    let traffic = protox::compile([TRAFFIC], [PROTO_ROOT])?;
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    fs::write(
        out_dir.join("traffic_descriptor.bin"),
        traffic.encode_to_vec(),
    )?;
    tonic_prost_build::configure()
        // The command line prints these as JSON: fields may be added, never renamed.
        .type_attribute("Connection", "#[derive(serde::Serialize)]")
        .type_attribute("ConnectionsResponse", "#[derive(serde::Serialize)]")
        .field_attribute("ConnectionsResponse.unresponsive", "#[serde(skip)]")
        .field_attribute("ConnectionsResponse.replies_to_pings", "#[serde(skip)]")
        .field_attribute("ConnectionsResponse.closing", "#[serde(skip)]")
        .type_attribute("DisconnectResponse", "#[derive(serde::Serialize)]")
        .type_attribute("NodeTraffic", "#[derive(serde::Serialize)]")
        .type_attribute("TraceStep", "#[derive(serde::Serialize)]")
        .type_attribute("Queue", "#[derive(serde::Serialize)]")
        .type_attribute("Remote", "#[derive(serde::Serialize)]")
        .type_attribute("TestStep", "#[derive(serde::Serialize)]")
        .type_attribute("Bounce", "#[derive(serde::Serialize)]")
        .btree_map(".")
        .compile_fds(traffic)?;
    let status = protox::compile([STATUS], [PROTO_ROOT])?;
    fs::write(
        out_dir.join("status_descriptor.bin"),
        status.encode_to_vec(),
    )?;
    tonic_prost_build::configure()
        .type_attribute(".", "#[derive(serde::Serialize)]")
        .compile_fds(status)?;
    // The import is compiled on its own, so that reflection lists only the public service.
    let mut copies = protox::compile([EVENT_COPIES], [PROTO_ROOT])?;
    copies.file.retain(|file| file.name() == EVENT_COPIES);
    let events = protox::compile([EVENTS], [PROTO_ROOT])?;
    fs::write(
        out_dir.join("events_descriptor.bin"),
        events.encode_to_vec(),
    )?;
    tonic_prost_build::configure()
        .type_attribute("Event", "#[derive(serde::Serialize)]")
        .type_attribute("ListEventsResponse", "#[derive(serde::Serialize)]")
        .compile_fds(events)?;
    tonic_prost_build::configure()
        .extern_path(".switchyard.events.v1.Event", "crate::events::proto::Event")
        .compile_fds(copies)?;
    Ok(())
}

/// The commit that is checked out. A build from an archive can set it in `SWITCHYARD_COMMIT`.
fn commit() -> Option<String> {
    println!("cargo:rerun-if-env-changed=SWITCHYARD_COMMIT");
    if let Ok(named) = env::var("SWITCHYARD_COMMIT")
        && !named.is_empty()
    {
        return Some(named);
    }
    // An archive may have been unpacked inside an unrelated repository.
    if !Path::new("../../.git").exists() {
        return None;
    }
    // These files change with the commit. The index is left out, since `git status` writes it.
    // Missing files are skipped, because Cargo would treat them as changed on every build.
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        let file = git(&["rev-parse", "--git-path", name])?;
        if Path::new(&file).exists() {
            println!("cargo:rerun-if-changed={file}");
        }
    }
    git(&["rev-parse", "--short=10", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let stdout = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| stdout.trim().to_owned())
}
