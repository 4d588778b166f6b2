//! The messages of `proto/switchyard/traffic/v1/traffic.proto`.

#![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]

tonic::include_proto!("switchyard.traffic.v1");

/// The file descriptors for gRPC reflection.
pub(crate) const DESCRIPTOR_SET: &[u8] =
    include_bytes!(concat!(env!("OUT_DIR"), "/traffic_descriptor.bin"));
