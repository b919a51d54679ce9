//! Reloads TLS certificates whenever one of their files changes. Open connections continue, and new ones use
//! the new files. Unusable files are ignored, and the reason is logged.

use parking_lot::{Mutex, RwLock};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How often the files are checked for changes.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// The metadata used to detect a changed file: inode number, length and modification time.
type FileStamp = Option<(u64, u64, i64, i64)>;

/// A TLS configuration that is loaded from files.
pub trait FromFiles: Clone + Send + Sync + 'static {
    /// The settings that name the files.
    type Settings: Clone + Send + Sync + 'static;

    /// A description of the other side of the connections, for log messages.
    const AUDIENCE: &'static str;

    /// Returns the files to watch for changes.
    fn files(settings: &Self::Settings) -> Vec<&Path>;

    /// Reads the files. The error names the file and what is wrong with it.
    fn load(settings: &Self::Settings) -> Result<Self, String>;

    /// Returns the earliest expiry of a certificate that connections need, in Unix seconds.
    fn ends_unix_seconds(&self) -> i64;
}

/// The state of the certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateStatus {
    /// The earliest expiry of the certificates in use, in Unix seconds.
    pub ends_unix_seconds: i64,
    /// The reason why changed files were rejected, if they were.
    pub refused: Option<String>,
}

/// A TLS configuration that is reloaded when its files change.
pub struct Certificates<T: FromFiles> {
    settings: RwLock<T::Settings>,
    in_use: RwLock<T>,
    /// The metadata of the files at the last load attempt.
    tried: Mutex<Vec<FileStamp>>,
    refused: Mutex<Option<String>>,
    /// Why the other files that should replace those in use are unusable. Renewing those in use does not clear it.
    refused_replacement: Mutex<Option<String>>,
}

/// A configuration that has been loaded and validated, and is ready to be installed.
pub struct ValidatedCertificates<T: FromFiles> {
    settings: T::Settings,
    loaded: T,
    tried: Vec<FileStamp>,
}

impl<T: FromFiles> ValidatedCertificates<T> {
    /// Reads the files. May block on disk I/O.
    pub fn load(settings: T::Settings) -> Result<ValidatedCertificates<T>, String> {
        // Record the files' metadata before reading them, so that a change in the meantime is noticed.
        let tried = stamps::<T>(&settings);
        Ok(ValidatedCertificates { loaded: T::load(&settings)?, settings, tried })
    }
}

impl<T: FromFiles> Certificates<T> {
    /// Reads the files.
    pub fn load(settings: &T::Settings) -> Result<Arc<Certificates<T>>, String> {
        let ValidatedCertificates { settings, loaded, tried } =
            ValidatedCertificates::load(settings.clone())?;
        Ok(Arc::new(Certificates {
            settings: RwLock::new(settings),
            in_use: RwLock::new(loaded),
            tried: Mutex::new(tried),
            refused: Mutex::default(),
            refused_replacement: Mutex::default(),
        }))
    }

    /// Returns the settings that name the files.
    pub fn settings(&self) -> T::Settings {
        self.settings.read().clone()
    }

    /// Switches to a configuration loaded from other files.
    pub fn replace(&self, by: ValidatedCertificates<T>) {
        // Holding `tried` keeps a concurrent reload from installing the former files again.
        let mut tried = self.tried.lock();
        (*self.settings.write(), *self.in_use.write()) = (by.settings, by.loaded);
        *tried = by.tried;
        *self.refused.lock() = None;
        self.set_refused_replacement(None);

        tracing::info!(
            event = "certificates_renewed",
            "the certificates for {} are now loaded from different files",
            T::AUDIENCE
        );
    }

    /// Records why the other files that should replace those in use are unusable, or that there are no such files.
    pub fn set_refused_replacement(&self, why: Option<String>) {
        *self.refused_replacement.lock() = why;
    }

    /// Returns whether other files should replace those in use, but were unusable.
    pub fn has_refused_replacement(&self) -> bool {
        self.refused_replacement.lock().is_some()
    }

    /// The configuration for new connections.
    pub fn in_use(&self) -> T {
        self.in_use.read().clone()
    }

    /// Returns when the certificates expire, and whether changed files were rejected.
    pub fn status(&self) -> CertificateStatus {
        let ends_unix_seconds = self.in_use.read().ends_unix_seconds();
        let refused_replacement = self.refused_replacement.lock().clone();
        let refused = refused_replacement.or_else(|| self.refused.lock().clone());
        CertificateStatus { ends_unix_seconds, refused }
    }

    /// Reloads the files whenever they change, until the task is dropped.
    pub async fn follow(self: Arc<Self>) {
        loop {
            tokio::time::sleep(POLL_EVERY).await;
            let certificates = Arc::clone(&self);
            if tokio::task::spawn_blocking(move || certificates.look()).await.is_err() {
                return;
            }
        }
    }

    /// Reloads the files if any has changed since the last attempt. May block on disk I/O.
    pub fn look(&self) {
        let mut tried = self.tried.lock();
        let current = stamps::<T>(&self.settings());
        if std::mem::replace(&mut *tried, current.clone()) != current {
            self.reload_locked();
        }
    }

    /// Reloads the files unconditionally. May block on disk I/O.
    pub fn reload(&self) {
        let _guard = self.tried.lock();
        self.reload_locked();
    }

    /// Reloads the certificate files. The caller must hold the mutex `tried`, so that `replace` cannot switch
    /// to other files meanwhile.
    fn reload_locked(&self) {
        let refused = match T::load(&self.settings()) {
            Ok(loaded) => {
                tracing::info!(
                    event = "certificates_renewed",
                    "the certificates for {} were renewed: new connections use them",
                    T::AUDIENCE
                );
                *self.in_use.write() = loaded;
                None
            }
            Err(why) => {
                // A certificate and its key are seldom replaced in the same instant: the next
                // change of a file may complete the pair.
                tracing::warn!(
                    event = "certificates_refused",
                    "cannot use the changed certificates for {}, keeping the previous ones: {why}",
                    T::AUDIENCE
                );
                Some(why)
            }
        };

        *self.refused.lock() = refused;
    }
}

fn stamps<T: FromFiles>(settings: &T::Settings) -> Vec<FileStamp> {
    let stamp = |path: &Path| {
        let found = std::fs::metadata(path).ok()?;
        Some((found.ino(), found.len(), found.mtime(), found.mtime_nsec()))
    };
    T::files(settings).into_iter().map(stamp).collect()
}
