//! What a node reports about itself for the cluster status.

use std::fmt;
use std::sync::Arc;

use hmac::{Hmac, KeyInit, Mac};
use prost::Message;
use sha2::{Digest, Sha256};

use crate::NodeSecret;
use crate::pb::peer as pb;
use crate::pb::peer::setting::Value;

/// Supplies a node's details for the cluster status (contract A6).
pub trait Profile: Send + Sync {
    /// Version and commit.
    fn version(&self) -> &str;

    /// The settings that should be the same on all nodes.
    fn settings(&self) -> &[Setting];

    /// The node's current problems and warnings.
    fn findings(&self) -> Findings;
}

/// Messages for the operator, each with its remedy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// Current faults.
    pub problems: Vec<String>,
    /// Upcoming faults, and conditions that should be corrected.
    pub warnings: Vec<String>,
}

/// A configuration key with its value in canonical form, so that equivalent values compare equal.
#[derive(Clone, PartialEq, Eq)]
pub struct Setting(pb::Setting);

/// Longer values are sent only as a digest.
const MAX_TEXT_LEN: usize = 4096;

impl Setting {
    /// A setting whose value appears in the status. List items must be separated by `", "`.
    pub fn shown(key: &str, value: impl fmt::Display) -> Self {
        match value.to_string() {
            text if text.len() > MAX_TEXT_LEN => Self::hidden(key, &text),
            text => Self::new(key, Value::Text(text)),
        }
    }

    /// Like [`Self::shown`], for a default that another release may not share. It is left out of the
    /// comparison while the nodes' versions differ.
    #[must_use]
    pub fn default_of_release(key: &str, value: &str) -> Self {
        Self::new(key, Value::DefaultText(value.to_owned()))
    }

    /// A secret setting. The status reveals only whether it differs (contract L4).
    #[must_use]
    pub fn hidden(key: &str, value: &str) -> Self {
        Self::new(key, Value::Digest(Sha256::digest(value).to_vec()))
    }

    /// Scopes the setting to the listener on `port`, which is number `position` (from 1) in
    /// `section`.
    #[must_use]
    pub fn of_listener(self, section: &str, position: u32, port: u16) -> Self {
        Self(pb::Setting {
            key: format!("{section}.{}", self.0.key),
            position,
            port: port.into(),
            ..self.0
        })
    }

    fn new(key: &str, value: Value) -> Self {
        Self(pb::Setting {
            key: key.to_owned(),
            value: Some(value),
            ..pb::Setting::default()
        })
    }

    /// Formats `KEY = VALUE` as received by the node whose secret is `key`.
    #[must_use]
    pub fn describe(&self, key: &NodeSecret) -> String {
        let value = match self.to_message(key).and_then(|message| message.value) {
            Some(Value::Text(text) | Value::DefaultText(text)) => text,
            Some(Value::Digest(digest)) => digest.iter().map(|it| format!("{it:02x}")).collect(),
            None => "***".to_owned(),
        };
        format!("{} = {value}", self.0.key)
    }

    /// The message for the node whose secret is `key`. `None` for a hidden setting if `key` is
    /// empty.
    pub(crate) fn to_message(&self, key: &NodeSecret) -> Option<pb::Setting> {
        let mut message = self.0.clone();
        if let Some(Value::Digest(digest)) = &mut message.value {
            *digest = keyed_digest(key, digest)?;
        }
        Some(message)
    }
}

impl fmt::Debug for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe(&NodeSecret::default()))
    }
}

/// Whether a digest can stand for `setting`. The digests of a healthy cluster should be equal, but
/// listeners have their own ports, and only the initial members list the members.
pub(crate) fn is_shared(setting: &pb::Setting) -> bool {
    setting.position == 0 && setting.key != "cluster.members"
}

/// A profile whose reports take no longer when it has more shared settings.
#[derive(Clone)]
pub(crate) struct HashedProfile {
    pub(crate) source: Arc<dyn Profile>,
    shared_hash: [u8; 32],
    unshared: Arc<[Setting]>,
}

impl HashedProfile {
    pub(crate) fn new(source: Arc<dyn Profile>) -> Self {
        let (mut hash, mut unshared) = (Sha256::new(), Vec::new());
        for setting in source.settings() {
            match is_shared(&setting.0) {
                true => hash.update(setting.0.encode_length_delimited_to_vec()),
                false => unshared.push(setting.clone()),
            }
        }
        Self {
            source,
            shared_hash: hash.finalize().into(),
            unshared: unshared.into(),
        }
    }
}

/// This node's settings, as the node whose secret is `key` receives them.
pub(crate) struct KeyedSettings {
    pub(crate) profile: Option<HashedProfile>,
    pub(crate) key: NodeSecret,
}

impl KeyedSettings {
    /// The digest of the shared settings. It is keyed, because they include secrets.
    pub(crate) fn digest(&self) -> Option<Vec<u8>> {
        keyed_digest(&self.key, &self.profile.as_ref()?.shared_hash)
    }

    pub(crate) fn shared(&self) -> impl Iterator<Item = pb::Setting> {
        let all = self
            .profile
            .iter()
            .flat_map(|profile| profile.source.settings());
        all.filter_map(|setting| setting.to_message(&self.key))
            .filter(is_shared)
    }

    /// A report with only the settings. It omits the shared ones if their digest is `known`.
    pub(crate) fn report(&self, known: &[Vec<u8>]) -> pb::ReportResponse {
        let Some(profile) = &self.profile else {
            return pb::ReportResponse::default();
        };
        let digest = self.digest();
        let settings = match &digest {
            Some(digest) if known.contains(digest) => &profile.unshared[..],
            _ => profile.source.settings(),
        };
        pb::ReportResponse {
            settings: settings
                .iter()
                .filter_map(|setting| setting.to_message(&self.key))
                .collect(),
            settings_digest: digest.unwrap_or_default(),
            key_check: keyed_digest(&self.key, &[]).unwrap_or_default(),
            ..pb::ReportResponse::default()
        }
    }
}

/// The HMAC-SHA256 of `value`. `None` if `key` is empty.
fn keyed_digest(key: &NodeSecret, value: &[u8]) -> Option<Vec<u8>> {
    let key = Some(key.as_ref()).filter(|key| !key.is_empty())?;
    let digest = Hmac::<Sha256>::new_from_slice(key)
        .ok()?
        .chain_update(value);
    Some(digest.finalize().into_bytes().to_vec())
}
