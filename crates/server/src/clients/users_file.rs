//! `ACL LOAD`, `ACL SAVE` and `CONFIG REWRITE`, and the node's record of the credentials that it has last read.

use super::renewal::change;
use crate::acl::configured::{self, FileUsers, Record};
use crate::acl::{DEFAULT, UserTable, file, hash};
use crate::settings::ChangedConfiguration;
use crate::shared::Shared;
use kvorum_model::{ErrorReply, Reply};
use kvorum_node::spawn_blocking;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;

/// Reads and parses a users file on a blocking thread.
pub(super) async fn read(path: &Path) -> Result<FileUsers, String> {
    let path = path.to_owned();
    spawn_blocking(move || file::read(&path)).await.map_err(|error| error.to_string())?
}

/// Changes the record of the credentials that this node has last read from its settings, and stores it if it differs.
pub(super) async fn update_record(shared: &Shared, note: impl FnOnce(&mut Record)) {
    let mut record = shared.acl.record.lock().clone().unwrap_or_default();
    note(&mut record);
    let former = shared.acl.record.lock().replace(record.clone());
    if former.as_ref() == Some(&record) {
        return;
    }
    shared.acl.reconfigured.notify_one();

    // Serializing strings cannot fail.
    let bytes = serde_json::to_vec(&record).unwrap_or_default();
    if let Err(error) = shared.node.store_credentials_record(bytes).await {
        tracing::warn!("cannot record the credentials, so the next start takes them for new ones: {error}");
    }
}

/// Returns the rules of all users in the form of a users file.
fn as_file_users(shared: &Shared, table: &UserTable) -> FileUsers {
    let settings = shared.settings();
    let mut users = FileUsers::new();
    for name in table.names() {
        if let Some(user) = table.user(&settings, &name) {
            users.insert(name, user.text());
        }
    }
    users
}

/// Replaces the users with those of a file, for `ACL LOAD`.
pub(crate) async fn load(shared: &Shared, path: &Path) -> Result<(), String> {
    let _configuring = shared.acl.configuring.lock().await;
    let users = read(path).await?;

    // With a configuration of Redis, the file overrides `requirepass`.
    let settings = shared.settings();
    let requirepass = settings.requirepass.as_ref().filter(|_| !settings.starts_with_configured_users);
    let password = requirepass.map(|password| hash(password.as_bytes()));

    let replace = |table: &UserTable| {
        let rows = configured::rows_of_load(table, &users, password.as_deref());
        Ok((rows.map_err(ErrorReply::new)?, ()))
    };
    change(shared, replace).await.map_err(|error| error.text().to_owned())?;

    update_record(shared, |record| record.note_file(&users)).await;
    Ok(())
}

/// Writes the users to a file, for `ACL SAVE`, and stores that they are now those of the file.
pub(crate) async fn save(shared: &Shared, path: &Path) -> Result<(), String> {
    let _configuring = shared.acl.configuring.lock().await;
    // The next start would apply an outdated copy of the users, so the cluster first confirms this one.
    let confirm = |_: &UserTable| Ok((configured::Rows::new(), ()));
    change(shared, confirm).await.map_err(|error| error.text().to_owned())?;

    let table = shared.acl.table();
    let users = as_file_users(shared, &table);
    let settings = shared.settings();
    let path = path.to_owned();
    let written = spawn_blocking(move || file::write(&path, &table, &settings)).await;
    written.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;

    let may_store_open_default = shared.node.has_one_set_of_users();
    let note = |table: &UserTable| Ok((configured::rows_of_save(table, &users, may_store_open_default), ()));
    change(shared, note).await.map_err(|error| error.text().to_owned())?;

    update_record(shared, |record| record.note_file(&users)).await;
    Ok(())
}

/// `CONFIG REWRITE`: writes the changed settings to the configuration, and the users if they are a part of it.
pub(crate) async fn rewrite(shared: &Shared) -> Result<Reply, ErrorReply> {
    let _configuring = shared.acl.configuring.lock().await;
    let settings = shared.settings();
    let table = shared.acl.table();

    // A password from `CONFIG SET` is not written if an `ACL` command has replaced it since.
    let is_replaced = |password: &str| {
        table.stored(DEFAULT).is_some_and(|user| !user.has_password_hash(&hash(password.as_bytes())))
    };
    let mut changed = ChangedConfiguration { settings: shared.changed_settings().clone(), users: None };
    changed.settings.retain(|name, value| *name != "requirepass" || value.is_empty() || !is_replaced(value));

    let saves_users = settings.has_users_in_configuration && users_differ(shared, &table).await;
    changed.users = saves_users.then(|| table.lines(&settings).into_iter().map(Vec::from).collect());
    let reply = shared.rewrite_settings(changed).await?;
    super::credentials::note_rewritten_password(shared).await;

    shared.acl.has_rewritten_users.fetch_or(saves_users, Relaxed);
    Ok(reply)
}

/// Returns whether the stored users may differ from the `user` directives of the configuration. The generated users file
/// has those directives as they were at startup.
async fn users_differ(shared: &Shared, table: &UserTable) -> bool {
    let at_start = match &shared.settings().users_file {
        Some(path) => read(path).await.ok(),
        None => Some(FileUsers::new()),
    };

    let mut users = as_file_users(shared, table);
    if table.default_follows_settings() {
        users.remove(DEFAULT);
    }
    shared.acl.has_rewritten_users.load(Relaxed) || at_start != Some(users)
}
