//! A node's cache of function libraries, indexed for calls.

use super::broadcast::Unacknowledged;
use kvorum_catalog::functions::{FunctionsChange, Libraries};
use kvorum_script::FunctionLibrary;
use parking_lot::{Mutex, RwLock};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

/// Returns the libraries of the cluster map if their version is higher than the given one.
type NewerLibraries = Box<dyn Fn(u64) -> Option<Libraries> + Send + Sync>;

/// The function libraries of a node.
#[derive(Default)]
pub struct Functions {
    known: RwLock<Arc<LibrarySnapshot>>,
    /// Serialises changes to the function libraries.
    changing: Mutex<()>,
    /// The version of the function libraries that is persisted in the store.
    stored_version: AtomicU64,
    /// Set on a node of a cluster, where the cluster map is the source of truth.
    agreed: OnceLock<NewerLibraries>,
    unacknowledged: Mutex<Unacknowledged>,
}

/// An immutable snapshot of the libraries.
#[derive(Default)]
pub struct LibrarySnapshot {
    libraries: Libraries,
    /// Maps a function's lowercase name to its library and its name as registered.
    functions: HashMap<String, (Arc<FunctionLibrary>, Arc<str>)>,
}

impl LibrarySnapshot {
    /// Indexes the functions of `libraries` by their lowercase names. A library that can no longer be loaded is logged,
    /// and its functions are left out.
    fn of(libraries: Libraries) -> LibrarySnapshot {
        let mut functions = HashMap::new();
        for (name, row) in &libraries.rows {
            let library = match FunctionLibrary::new(row.text.clone()) {
                Ok(library) => Arc::new(library),
                Err(error) => {
                    tracing::error!(
                        event = "function_library_unreadable",
                        "the function library {name} can no longer be loaded: {error}"
                    );
                    continue;
                }
            };

            for function in &row.functions {
                let found = (Arc::clone(&library), function.name.as_str().into());
                functions.insert(function.name.to_ascii_lowercase(), found);
            }
        }

        LibrarySnapshot { libraries, functions }
    }

    pub fn libraries(&self) -> &Libraries {
        &self.libraries
    }
}

impl Functions {
    /// Creates the cache from the libraries in the store.
    pub(crate) fn new(libraries: Libraries) -> Functions {
        let stored_version = AtomicU64::new(libraries.version);
        Functions {
            known: RwLock::new(Arc::new(LibrarySnapshot::of(libraries))),
            stored_version,
            ..Functions::default()
        }
    }

    /// Makes the cluster map the source of the libraries from now on.
    pub fn follow(&self, agreed: NewerLibraries) {
        let _ = self.agreed.set(agreed);
    }

    /// Returns the newest libraries that this node knows. If the cluster map has newer ones, it first caches those, and
    /// records the changed libraries as not yet acknowledged to any client of this node.
    pub fn newest(&self) -> Arc<LibrarySnapshot> {
        let known = Arc::clone(&self.known.read());

        // Keep the cached libraries unless the cluster map has newer ones. Just after a start, the map may be
        // older than the libraries loaded from the store.
        let Some(agreed) = self.agreed.get().and_then(|newer| newer(known.libraries.version)) else {
            return known;
        };

        let mut known = self.known.write();
        if agreed.version > known.libraries.version {
            self.unacknowledged.lock().add_differences(&known.libraries, &agreed);
            *known = Arc::new(LibrarySnapshot::of(agreed));
        }
        Arc::clone(&known)
    }

    /// Calls [`Unacknowledged::acknowledge`] with the newest libraries.
    pub fn acknowledge(&self, change: &FunctionsChange) -> bool {
        let known = self.newest();
        self.unacknowledged.lock().acknowledge(change, &known.libraries)
    }

    /// Looks up a function, ignoring case. Returns its library and its name as registered.
    pub(crate) fn find(&self, name: &[u8]) -> Option<(Arc<FunctionLibrary>, Arc<str>)> {
        let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
        self.newest().functions.get(&name).cloned()
    }

    /// Replaces the libraries with the result of `make`, which must make them durable before it returns.
    /// Changes are serialised. Blocks.
    pub(super) fn change(
        &self,
        make: impl FnOnce(&Libraries) -> kvorum_catalog::Result<Libraries>,
    ) -> kvorum_catalog::Result<()> {
        let _changing = self.changing.lock();
        let known = Arc::clone(&self.known.read());
        let libraries = make(&known.libraries)?;

        self.note_stored(libraries.version);
        *self.known.write() = Arc::new(LibrarySnapshot::of(libraries));
        Ok(())
    }

    /// Returns whether this version or a newer one is persisted in the store.
    pub(crate) fn is_stored(&self, version: u64) -> bool {
        self.stored_version.load(Relaxed) >= version
    }

    /// Records that this version is persisted in the store.
    pub(super) fn note_stored(&self, version: u64) {
        self.stored_version.fetch_max(version, Relaxed);
    }
}
