//! Encrypts backups in the format of age, for which the writer needs only public keys.

use crate::settings::backup::{BackupSettings, encryptor};
use age::stream::StreamWriter;
use age::{Decryptor, IdentityFile};
use kvorum_node::backup::Hasher;
use kvorum_node::text_file;
use std::io::{self, Read, Write};
use std::path::Path;

/// The first bytes of everything that age has encrypted.
pub(super) const MAGIC: &[u8] = b"age-encryption.org/";

/// The public keys of a backup, of which an unencrypted one has none.
pub(super) struct Recipients(Vec<String>);

/// A writer that encrypts if there are recipients.
pub(super) enum Sealing<W> {
    Plain(W),
    Encrypted(Box<StreamWriter<W>>),
}

impl Recipients {
    pub(super) fn of(settings: &BackupSettings) -> Recipients {
        Recipients(settings.recipients.clone())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Converts the hash of a file into the name of its object, or back. The name depends on the keys, so that no backup
    /// refers to an object that its recipients cannot read.
    pub(super) fn mask(&self, hash: u128) -> u128 {
        let mut hasher = Hasher::new();
        for key in &self.0 {
            hasher.update(key.as_bytes());
        }
        if self.is_empty() { hash } else { hash ^ hasher.finish() }
    }

    pub(super) fn seal<W: Write>(&self, output: W) -> io::Result<Sealing<W>> {
        if self.is_empty() {
            return Ok(Sealing::Plain(output));
        }
        let encryptor =
            encryptor(&self.0).ok_or_else(|| io::Error::other("backup_recipients has an invalid key"))?;
        Ok(Sealing::Encrypted(Box::new(encryptor.wrap_output(output)?)))
    }
}

impl<W: Write> Sealing<W> {
    pub(super) fn writer(&mut self) -> &mut dyn Write {
        match self {
            Sealing::Plain(output) => output,
            Sealing::Encrypted(output) => output,
        }
    }

    pub(super) fn finish(self) -> io::Result<W> {
        match self {
            Sealing::Plain(output) => Ok(output),
            Sealing::Encrypted(output) => output.finish(),
        }
    }
}

/// The private keys with which a backup is read.
pub(super) struct Identities(Vec<Box<dyn age::Identity + Send + Sync>>);

impl Identities {
    pub(super) fn read(file: Option<&Path>) -> Result<Identities, String> {
        let file = file.ok_or("the backup is encrypted: pass its private key with --backup-identity-file")?;
        let unreadable = |error: &dyn std::fmt::Display| format!("cannot read {}: {error}", file.display());
        let text = text_file::read_to_string(file).map_err(|error| unreadable(&error))?;

        let lines = Vec::from_iter(text.lines().map(str::trim)).join("\n");
        let keys = IdentityFile::from_buffer(lines.as_bytes()).map_err(|error| unreadable(&error))?;
        keys.into_identities().map(Identities).map_err(|error| unreadable(&error))
    }

    pub(super) fn open<R: Read>(&self, input: R) -> Result<impl Read + use<R>, String> {
        let opened =
            Decryptor::new(input).and_then(|sealed| sealed.decrypt(self.0.iter().map(|key| &**key as _)));
        opened.map_err(|error| match error {
            age::DecryptError::Io(error) => error.to_string(),
            error => format!("cannot decrypt the backup: {error}"),
        })
    }
}
