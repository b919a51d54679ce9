//! The `FUNCTION` commands. A node without a cluster keeps the function libraries in its store. In a cluster
//! they are in the cluster map, and each node copies them to its store so that its checkpoints include them.

use crate::node::Node;
use bytes::Bytes;
use kvorum_catalog::Error;
use kvorum_catalog::functions::{
    FunctionRow, FunctionsChange, LIBRARIES_BYTES_MAX, Libraries, LibraryRow, RestorePolicy,
};
use kvorum_catalog::tasks::{Boxed, blocking};
use kvorum_control::{Control, ControlError};
use kvorum_execute::script::SentTo;
use kvorum_model::{ErrorReply, dumped_libraries, restored_libraries};
use kvorum_script::{FunctionInfo, FunctionLibrary, Interpreter, Limits as LuaLimits};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long to wait for the other nodes to learn of a change that has already been committed.
const FOLLOW_WITHIN: Duration = Duration::from_secs(2);

/// How often to check whether all nodes have learned of a change to the function libraries.
const CHECK_EVERY: Duration = Duration::from_millis(10);

impl Node {
    /// Loads a library durably on all nodes, and returns its name. See [`LibraryRow::owner`] for `owner`. `replaces`
    /// allows replacing a library of the same name, and `sent_to` says whether the client sends this command to all
    /// primaries.
    ///
    /// # Errors
    /// Fails with Redis' error text if the source is invalid, or if the name of the library or of one of its
    /// functions is already in use.
    pub async fn load_library(
        &self,
        text: Bytes,
        replaces: bool,
        owner: Option<String>,
        sent_to: SentTo,
    ) -> Result<String, ErrorReply> {
        let loaded = blocking(move || Ok(load(text, owner))).await;
        let (name, library) = loaded.map_err(|error| error.error_reply())??;

        let change = FunctionsChange::Load { name: name.clone(), library, replaces };
        self.change_libraries(change, sent_to).await.map(|()| name)
    }

    /// Deletes the library with this name.
    ///
    /// # Errors
    /// Fails if there is no such library.
    pub async fn delete_library(&self, name: &[u8], sent_to: SentTo) -> Result<(), ErrorReply> {
        // A name that is not valid UTF-8 matches no library.
        let name = String::from_utf8_lossy(name).into_owned();
        self.change_libraries(FunctionsChange::Delete { name }, sent_to).await
    }

    /// Deletes all libraries.
    ///
    /// # Errors
    /// Fails if the store or the control plane refuses the change.
    pub async fn flush_libraries(&self, sent_to: SentTo) -> Result<(), ErrorReply> {
        self.change_libraries(FunctionsChange::Flush, sent_to).await
    }

    /// Atomically loads a payload from [`dump_libraries`](Node::dump_libraries) or from Redis' `FUNCTION
    /// DUMP`.
    ///
    /// # Errors
    /// Fails with Redis' error text if the payload or one of its libraries is invalid.
    pub async fn restore_libraries(
        &self,
        payload: Bytes,
        policy: RestorePolicy,
        owner: Option<String>,
        sent_to: SentTo,
    ) -> Result<(), ErrorReply> {
        let read = blocking(move || Ok(read_payload(&payload, owner.as_deref()))).await;
        let libraries = read.map_err(|error| error.error_reply())??;
        self.change_libraries(FunctionsChange::Restore { libraries, policy }, sent_to).await
    }

    /// Returns all libraries in Redis' dump format.
    pub fn dump_libraries(&self) -> Bytes {
        let known = self.inner.scripts.functions.newest();
        dumped_libraries(known.libraries().rows.values().map(|row| &row.text[..]))
    }

    /// Calls `show` with the current libraries.
    pub fn libraries<T>(&self, show: impl FnOnce(&Libraries) -> T) -> T {
        show(self.inner.scripts.functions.newest().libraries())
    }

    /// Applies a client's change to the function libraries. Fails if this cluster is a standby, or if a switch to its
    /// standby may have overtaken the change.
    fn change_libraries(
        &self,
        change: FunctionsChange,
        sent_to: SentTo,
    ) -> Boxed<'_, Result<(), ErrorReply>> {
        Box::pin(async move {
            let namespaces = self.namespaces();
            namespaces.check_accepts_changes()?;
            self.store_libraries(change, sent_to).await?;
            Ok(namespaces.confirm_copied_change().await?)
        })
    }

    /// Replaces all libraries with those of a source cluster, which has already run them.
    pub fn copy_libraries(
        &self,
        libraries: BTreeMap<String, LibraryRow>,
    ) -> Boxed<'_, Result<(), ErrorReply>> {
        self.store_libraries(
            FunctionsChange::Restore { libraries, policy: RestorePolicy::Flush },
            SentTo::OneNode,
        )
    }

    /// Durably changes the function libraries: in a cluster through the control plane, and otherwise in the store.
    fn store_libraries(&self, change: FunctionsChange, sent_to: SentTo) -> Boxed<'_, Result<(), ErrorReply>> {
        Box::pin(async move {
            if let Some(cluster) = self.inner.cluster.get() {
                return self.agree_on_libraries(&cluster.control, change, sent_to).await;
            }

            let node = self.clone();
            let changed = blocking(move || node.inner.change_libraries(&change)).await;
            changed.map_err(|error| error.error_reply())
        })
    }

    /// Returns whether a refused change is this node's copy of one that another node has already made.
    async fn is_broadcast_copy(&self, control: &Control, change: &FunctionsChange) -> bool {
        // This node's map may not yet contain the change that caused the refusal.
        let mut maps = control.changes();
        let caught_up = maps.wait_for(|map| map.functions.clone().apply(change).is_err());
        let has_caught_up = tokio::time::timeout(FOLLOW_WITHIN, caught_up).await.is_ok();
        has_caught_up && self.inner.scripts.functions.acknowledge(change)
    }

    /// Changes the function libraries through the control plane, and waits a limited time until all nodes know the
    /// change. If a client sends the same command to all primaries, a refusal counts as success where another node has
    /// already made that change.
    async fn agree_on_libraries(
        &self,
        control: &Control,
        change: FunctionsChange,
        sent_to: SentTo,
    ) -> Result<(), ErrorReply> {
        let version = match control.change_functions(change.clone()).await {
            Ok(version) => version,
            Err(ControlError::Refused(text)) => {
                let is_copy =
                    sent_to == SentTo::AllPrimaries && self.is_broadcast_copy(control, &change).await;
                return if is_copy { Ok(()) } else { Err(ErrorReply::new(format!("ERR {text}"))) };
            }
            Err(ControlError::Unknown(text)) => return Err(Error::Unknown(text).error_reply()),
        };

        let follow = async {
            let mut maps = control.changes();
            let map_version = match maps.wait_for(|map| map.functions.version >= version).await {
                Ok(map) => map.version,
                // The node is shutting down.
                Err(_) => return,
            };

            let mut interval = tokio::time::interval(CHECK_EVERY);
            while !control.all_have_map_version(map_version) {
                interval.tick().await;
            }
        };

        // The change is committed. A node that does not respond now will learn of it before it leads any
        // shard.
        let _ = tokio::time::timeout(FOLLOW_WITHIN, follow).await;
        // Record that this node has reported success, so that it does not mistake a repetition for a broadcast copy.
        self.inner.scripts.functions.acknowledge(&change);
        Ok(())
    }
}

/// Runs the source of a library to find the functions that it registers. Takes up to a second.
fn load(text: Bytes, owner: Option<String>) -> Result<(String, LibraryRow), ErrorReply> {
    if text.len() > LIBRARIES_BYTES_MAX {
        let text = format!("ERR the library is over the limit of {LIBRARIES_BYTES_MAX} bytes");
        return Err(ErrorReply::new(text).because_of(kvorum_model::Cause::TooLarge));
    }

    let library = FunctionLibrary::new(text)?;
    let functions = Interpreter::new(LuaLimits::default()).functions(&library)?;
    let functions = functions.into_iter().map(row_of).collect();
    Ok((library.name().to_owned(), LibraryRow { text: library.text().clone(), functions, owner }))
}

fn row_of(function: FunctionInfo) -> FunctionRow {
    let flags = function.flags.names().map(str::to_owned).collect();
    FunctionRow { name: function.name, description: function.description, flags }
}

/// Decodes the payload of `FUNCTION RESTORE`, and runs each library to find its functions. Fails if a library is
/// invalid or occurs twice. Blocks.
fn read_payload(payload: &[u8], owner: Option<&str>) -> Result<BTreeMap<String, LibraryRow>, ErrorReply> {
    let mut libraries = BTreeMap::new();
    for text in restored_libraries(payload, LIBRARIES_BYTES_MAX)? {
        let (name, library) = load(text, owner.map(str::to_owned))?;
        if libraries.insert(name.clone(), library).is_some() {
            return Err(ErrorReply::new(format!("ERR Library {name} already exists")));
        }
    }
    Ok(libraries)
}
