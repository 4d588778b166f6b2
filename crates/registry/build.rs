//! Compiles the protocol files without a `protoc` on the machine.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

use prost::Message as _;

const PROTO_ROOT: &str = "../../proto";
const API: [&str; 2] = [
    "switchyard/registry/v1/registry.proto",
    "switchyard/cluster/v1/cluster.proto",
];
/// What the command line prints as JSON: fields may be added, never renamed.
const PRINTED: [&str; 4] = [
    "cluster.v1.ChangeProgress",
    "cluster.v1.Node",
    "cluster.v1.StatusResponse",
    "registry.v1.Component",
];
const PEER: [&str; 2] = [
    "switchyard/peer/v1/raft.proto",
    "switchyard/peer/v1/declarations.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={PROTO_ROOT}");
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);

    let api = protox::compile(API, [PROTO_ROOT])?;
    fs::write(out_dir.join("api_descriptor.bin"), api.encode_to_vec())?;
    let mut builder = tonic_prost_build::configure()
        .field_attribute(
            "Node.role",
            r#"#[serde(serialize_with = "crate::pb::role")]"#,
        )
        .field_attribute(
            "StatusResponse.leader",
            r#"#[serde(serialize_with = "crate::pb::or_null")]"#,
        );
    // The JSON has these as the strings `policy` and `role`.
    for field in ["Component.balance", "Component.instance_role"] {
        builder = builder.field_attribute(field, "#[serde(skip)]");
    }
    for message in PRINTED {
        builder = builder.type_attribute(message, "#[derive(serde::Serialize)]");
    }
    builder.compile_fds(api)?;

    let peer = protox::compile(PEER, [PROTO_ROOT])?;
    tonic_prost_build::configure()
        .bytes(".switchyard.peer.v1.SnapshotChunk.data")
        .compile_fds(peer)?;
    Ok(())
}
