//! The messages of `proto/switchyard/events/v1/events.proto` and `peer/v1/events.proto`.

#![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]

tonic::include_proto!("switchyard.events.v1");
tonic::include_proto!("switchyard.peer.v1.events");

/// The file descriptors for gRPC reflection.
pub(crate) const DESCRIPTOR_SET: &[u8] =
    include_bytes!(concat!(env!("OUT_DIR"), "/events_descriptor.bin"));
