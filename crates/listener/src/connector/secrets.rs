//! The secrets in a connector's password files, and which of them is its command's.

use parking_lot::Mutex;

use crate::guard::{LogLimit, Secret};

/// Returns the current secret, or why it cannot be read. It is called for each component's
/// handshake.
pub type SecretSource = Box<dyn Fn() -> Result<Secret, String> + Send + Sync>;

pub(super) struct PasswordFiles {
    sources: Vec<SecretSource>,
    /// The last usable secret of each source.
    secrets: Mutex<Vec<Secret>>,
    /// The file whose secret a node has last accepted for the command's domain.
    command_file: Mutex<Option<usize>>,
    log_limit: LogLimit,
}

/// The secret in one password file.
#[derive(Clone)]
pub(super) struct FileSecret {
    /// The position on the command line, unless there is only one file.
    number: Option<usize>,
    pub(super) secret: Secret,
}

impl PasswordFiles {
    /// Fails if a source does.
    pub(super) fn new(first: SecretSource, more: Vec<SecretSource>) -> Result<Self, String> {
        let sources: Vec<_> = [first].into_iter().chain(more).collect();
        let secrets = sources.iter().map(|read| read());
        let files = Self {
            secrets: Mutex::new(secrets.collect::<Result<_, _>>()?),
            command_file: Mutex::new((sources.len() == 1).then_some(0)),
            sources,
            log_limit: LogLimit::default(),
        };
        for file in files.read().iter().filter(|it| it.has_hidden_characters()) {
            tracing::warn!(
                event = "connector_secret_whitespace",
                file = %file.name(),
                "The secret has whitespace at an end, or an invisible character, which is kept"
            );
        }
        Ok(files)
    }

    pub(super) const fn are_several(&self) -> bool {
        self.sources.len() > 1
    }

    /// Reads all files. The command's comes first, and there is at least one.
    pub(super) fn read(&self) -> Vec<FileSecret> {
        let mut secrets = self.secrets.lock();
        for (source, last) in self.sources.iter().zip(&mut *secrets) {
            match source() {
                Ok(secret) => *last = secret,
                Err(reason) => self.log_unreadable(&reason),
            }
        }
        let numbered = secrets.iter().zip(1..).map(|(secret, number)| FileSecret {
            number: self.are_several().then_some(number),
            secret: secret.clone(),
        });
        let mut files: Vec<_> = numbered.collect();
        files[..=self.command_file.lock().unwrap_or(0)].rotate_right(1);
        files
    }

    /// Like [`Self::read`], without the files' names.
    pub(super) fn secrets(&self) -> Vec<Secret> {
        self.read().into_iter().map(|it| it.secret).collect()
    }

    /// A node has accepted `secret` for the command's domain.
    pub(super) fn accepted_for_command(&self, secret: &Secret) {
        let file = self.secrets.lock().iter().position(|it| it == secret);
        if file.is_some() {
            *self.command_file.lock() = file;
        }
    }

    /// Whether `secret`, which was just read, is known to be the command's.
    pub(super) fn is_for_command(&self, secret: &Secret) -> bool {
        let file = *self.command_file.lock();
        !self.are_several() || file.is_some_and(|it| self.secrets.lock()[it] == *secret)
    }

    /// What to add to the log of a refused handshake.
    pub(super) fn hints(&self) -> String {
        self.read().iter().map(FileSecret::hint).collect()
    }

    fn log_unreadable(&self, reason: &str) {
        if let Some(suppressed) = self.log_limit.admit() {
            tracing::warn!(
                event = "connector_secret_unreadable",
                %reason, suppressed,
                "Cannot read the password file: using the previous secret"
            );
        }
    }
}

impl FileSecret {
    pub(super) fn name(&self) -> String {
        match self.number {
            Some(number) => format!("--password-file number {number}"),
            None => "--password-file".to_owned(),
        }
    }

    /// A likely reason for a refusal, as the continuation of a sentence. Usually empty.
    pub(super) fn hint(&self) -> String {
        match self.has_hidden_characters() {
            true => format!(
                "; {} has whitespace at an end, or an invisible character",
                self.name()
            ),
            false => String::new(),
        }
    }

    fn has_hidden_characters(&self) -> bool {
        let is_invisible = |it: char| {
            matches!(it, '\u{200b}' | '\u{2060}' | '\u{feff}')
                || it.is_whitespace() && !it.is_ascii()
        };
        let secret = self.secret.expose();
        secret.trim() != secret || secret.contains(is_invisible)
    }
}
