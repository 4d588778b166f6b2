//! The messages of `proto/switchyard/peer/v1/symptoms.proto`.

#![allow(clippy::all, missing_docs, unreachable_pub, unused_qualifications)]

tonic::include_proto!("switchyard.peer.v1.symptoms");
