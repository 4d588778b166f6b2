//! What a node says of itself in the status of the cluster (contract A6).

mod node_profile;
mod settings;

pub(crate) use self::node_profile::NodeProfile;
