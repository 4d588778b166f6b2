//! The messages of `proto/switchyard/status/v1/status.proto`.

#![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]

tonic::include_proto!("switchyard.status.v1");

/// The file descriptors for gRPC reflection.
pub(crate) const DESCRIPTOR_SET: &[u8] =
    include_bytes!(concat!(env!("OUT_DIR"), "/status_descriptor.bin"));
