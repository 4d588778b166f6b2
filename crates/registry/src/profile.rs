use std::fmt;

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

use crate::NodeSecret;
use crate::pb::peer as pb;
use crate::pb::peer::setting::Value;

/// What the program says of its node, for the status of the cluster (contract A6).
pub trait Profile: Send + Sync {
    /// Version and commit.
    fn version(&self) -> &str;

    /// What it runs with, as far as that is to be the same on all nodes.
    fn settings(&self) -> &[Setting];

    /// What it finds wrong with itself at this moment.
    fn findings(&self) -> Findings;
}

/// What an operator should know, in words, with the remedy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Findings {
    /// What is wrong.
    pub problems: Vec<String>,
    /// What will go wrong, or should not stay as it is.
    pub warnings: Vec<String>,
}

/// A key of the configuration, and its value in a form that is the same wherever it means the same.
#[derive(Clone, PartialEq, Eq)]
pub struct Setting(pb::Setting);

/// Longer values are compared, and not sent.
const MAX_TEXT_LEN: usize = 4096;

impl Setting {
    /// One that whoever may read the status may see. The items of a list have `", "` between them.
    pub fn shown(key: &str, value: impl fmt::Display) -> Self {
        match value.to_string() {
            text if text.len() > MAX_TEXT_LEN => Self::hidden(key, &text),
            text => Self::new(key, Value::Text(text)),
        }
    }

    /// One of which nobody learns more than whether it differs (contract L4).
    #[must_use]
    pub fn hidden(key: &str, value: &str) -> Self {
        Self::new(key, Value::Digest(Sha256::digest(value).to_vec()))
    }

    /// The same as a key of the listener on `port`, which is number `position` of `section`, from 1.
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

    /// `KEY = VALUE`, as the node learns it whose secret is `key`.
    #[must_use]
    pub fn in_words(&self, key: &NodeSecret) -> String {
        let value = match self.told(key).and_then(|message| message.value) {
            Some(Value::Text(text)) => text,
            Some(Value::Digest(digest)) => digest.iter().map(|it| format!("{it:02x}")).collect(),
            None => "***".to_owned(),
        };
        format!("{} = {value}", self.0.key)
    }

    /// As it is told to the node whose secret is `key`. Without one, what is hidden is not told at all.
    pub(crate) fn told(&self, key: &NodeSecret) -> Option<pb::Setting> {
        let mut message = self.0.clone();
        if let Some(Value::Digest(digest)) = &mut message.value {
            *digest = keyed_digest(key, digest)?;
        }
        Some(message)
    }
}

impl fmt::Debug for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.in_words(&NodeSecret::default()))
    }
}

/// None if there is no key.
pub(crate) fn keyed_digest(key: &NodeSecret, value: &[u8]) -> Option<Vec<u8>> {
    let key = Some(key.as_ref()).filter(|key| !key.is_empty())?;
    let digest = Hmac::<Sha256>::new_from_slice(key)
        .ok()?
        .chain_update(value);
    Some(digest.finalize().into_bytes().to_vec())
}
