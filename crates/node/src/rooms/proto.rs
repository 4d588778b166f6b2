//! The messages of `proto/switchyard/peer/v1/rooms.proto`.

#![allow(
    clippy::all,
    dead_code,
    missing_docs,
    unreachable_pub,
    unused_qualifications
)]

tonic::include_proto!("switchyard.peer.v1.rooms");
