//! Applies `requirepass` and the users file to the stored users: at the start, after `SIGHUP`, and for `ACL LOAD`.

use super::credentials_of_nodes;
use super::renewal::{change, reload_users};
use crate::acl::configured::{Configured, FileUsers, Record, Rows};
use crate::acl::{DEFAULT, User, UserTable, audit, file, hash};
use crate::settings::ChangedConfiguration;
use crate::shared::Shared;
use kvorum_model::{ErrorReply, Reply};
use kvorum_node::Text;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// The delay before another attempt to apply the credentials.
const RETRY_EVERY: Duration = Duration::from_secs(2);

/// How far the credentials in the settings have been applied.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Complete,
    /// No change is known to be due, so clients may be served. Another attempt is needed, because the users file
    /// cannot be read or the node's copy of the users may be out of date.
    Unconfirmed,
}

/// Applies `requirepass` and the users file to the stored users at the start, and returns the task that does so whenever
/// the settings are read again. In a cluster the first time is also left to that task, and clients wait for it.
pub(crate) async fn start(shared: &Arc<Shared>) -> Result<impl Future<Output = ()> + use<>, String> {
    let mut passwords = shared.configured_password();
    if load_at_start(shared).await? == Progress::Unconfirmed {
        // This makes the task begin with an attempt.
        passwords.mark_changed();
    }

    let following = follow(Arc::clone(shared), passwords);
    let recording = record_loads_of_others(Arc::clone(shared));
    Ok(async move {
        tokio::join!(following, recording);
    })
}

/// Loads the users, and the record of the credentials that this node last read from its settings. A standalone node
/// applies its credentials at once. A cluster node returns `Unconfirmed`, distrusts its copy of the users, and holds
/// clients back if its settings may change the users.
async fn load_at_start(shared: &Shared) -> Result<Progress, String> {
    reload_users(shared);
    let stored = shared.node.credentials_record().map_err(|error| error.to_string())?;
    let record: Option<Record> = stored.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    shared.acl.record.lock().clone_from(&record);

    let settings = shared.settings();
    let password = settings.requirepass.as_deref();
    if !shared.node.is_clustered() {
        reset_default_user(shared).await?;
        return apply(shared, password).await;
    }

    let is_password_due = !shared.acl.table().default_follows_settings()
        && record.is_some_and(|record| !record.has_password(password));
    let is_awaited = is_password_due || settings.users_file.is_some() || settings.reset_default_user;
    // Clients wait until the node has compared its users with those of the cluster.
    shared.acl.trust.set(Duration::ZERO);
    shared.acl.is_awaited.store(is_awaited, Relaxed);
    Ok(Progress::Unconfirmed)
}

/// Applies `requirepass` and the users file whenever the settings have been read. Runs until the server stops. It
/// repeats an attempt until that is complete, and admits the clients that were held back after the first success.
async fn follow(shared: Arc<Shared>, mut passwords: watch::Receiver<Option<String>>) {
    // Wait, without a time limit, until the node may use its copy of the users.
    while !shared.acl.trust.wait().await {}

    while passwords.changed().await.is_ok() {
        let password = passwords.borrow_and_update().clone();
        let are_clients_held_back = shared.acl.is_awaited();
        let attempt = async {
            // The reset belongs to the start of the node, so it is not repeated once clients have been admitted.
            if are_clients_held_back {
                reset_default_user(&shared).await?;
            }
            apply(&shared, password.as_deref()).await
        };
        let progress = attempt.await;
        // If the user `default` is not stored, its password changes without a change of the users.
        shared.end_revoked_logins();

        if let Err(error) = &progress {
            shared.node.set_credentials_failure(Some(error.clone()));
            if are_clients_held_back {
                tracing::error!(
                    event = "users_unknown",
                    "cannot load the users; all clients are refused until that succeeds: {error}"
                );
            }
        } else if are_clients_held_back {
            shared.acl.is_awaited.store(false, Relaxed);
            shared.invalidate_sessions();
        }

        if progress != Ok(Progress::Complete) {
            sleep(RETRY_EVERY).await;
            passwords.mark_changed();
        }
    }
}

/// After each change of the stored users, records those edits of this node's users file that the stored users now have,
/// as after `ACL LOAD` at another node. Otherwise the next start, perhaps months later, would take them for new edits
/// and apply them again unless that node answers. Runs until the server stops.
async fn record_loads_of_others(shared: Arc<Shared>) {
    let Some(path) = shared.settings().users_file.clone() else { return };
    // Wait, without a time limit, until the node may use its copy of the users.
    while !shared.acl.trust.wait().await {}

    let mut version = shared.acl.table().version;
    loop {
        shared.node.users_after(version).await;
        reload_users(&shared);
        let table = shared.acl.table();
        version = table.version;

        let _configuring = shared.acl.configuring.lock().await;
        let Ok(users) = read(&path).await else { continue };
        let Some(former) = shared.acl.record.lock().clone() else { continue };
        let mut updated = former.clone();
        updated.note_users_in_force(&users, &table);

        if updated != former {
            update_record(&shared, |record, _| *record = updated).await;
            tracing::info!(
                event = "credentials_applied",
                "the stored users already have changes of the users file"
            );
        }
    }
}

/// Gives the stored user `default` all permissions and the password from the settings again, if the setting
/// `reset_default_user` asks for that.
async fn reset_default_user(shared: &Shared) -> Result<(), String> {
    reload_users(shared);
    if !shared.settings().reset_default_user || shared.acl.table().default_follows_settings() {
        return Ok(());
    }

    // Without a stored user `default`, each node uses its own `requirepass`, and a node that has none needs no password.
    // In a cluster, the user is therefore stored with this node's password instead of being deleted.
    let password = if shared.node.is_clustered() { shared.settings().requirepass.clone() } else { None };
    let rules = password.map(|password| Text::of(&User::with_all_rights(Some(&password)).text()));

    let reset = |_: &UserTable| Ok((Rows::from([(Text::of(DEFAULT), rules.clone())]), ()));
    change(shared, reset).await.map_err(|error| error.text().to_owned())?;
    if !shared.settings().serves_temporary_copy {
        shared
            .audit
            .add(audit::Event::new("user_changed").with("protocol", "settings").with("object", DEFAULT));
        tracing::warn!(
            event = "default_user_reset",
            "the user default was reset to full permissions and the password from the settings"
        );
    }
    Ok(())
}

/// Applies to the stored users what has changed in `requirepass` and the users file since the node last read them, and
/// records what it has read. Returns `Unconfirmed` if another attempt is needed, because the file is unreadable or the
/// node's users may be out of date. Fails if a change is due and not stored.
async fn apply(shared: &Shared, password: Option<&str>) -> Result<Progress, String> {
    let _configuring = shared.acl.configuring.lock().await;
    let is_current = shared.node.has_current_users();
    reload_users(shared);

    let running_password = shared.settings().requirepass.clone();
    let mut configured = Configured { password: password.map(str::to_owned), running_password, users: None };
    let mut file_error = None;
    if let Some(path) = &shared.settings().users_file {
        match read(path).await {
            Ok(users) => configured.users = Some(users),
            // No users have been stored yet, so the file is their only source.
            Err(error) if shared.acl.table().version == 0 => return Err(error),
            // A node needs no file once there are users.
            Err(_) if matches!(path.try_exists(), Ok(false)) => {}
            Err(error) => file_error = Some(error),
        }
    }

    let own_record = shared.acl.record.lock().clone();
    // Ask the other nodes only if a change seems due. Their records may show that one of them has applied it already.
    let mut rows = configured.changes(&shared.acl.table(), own_record.as_ref(), &[]);
    if !rows.is_empty() {
        let others = credentials_of_nodes::records(shared).await;
        let make = |table: &UserTable| {
            let rows = configured.changes(table, own_record.as_ref(), &others);
            Ok((rows.clone(), rows))
        };
        rows = change(shared, make).await.map_err(|error| error.text().to_owned())?;
        log_changes(shared, &rows);
    } else if !is_current && own_record.is_some() {
        // A change may be due against newer users, and would be missed if the settings were recorded now.
        return Ok(Progress::Unconfirmed);
    }

    warn_if_former_password_stays(shared, own_record.as_ref(), password);
    let note = |record: &mut Record, version| {
        record.note_password(password, version, rows.contains_key(&Text::of(DEFAULT)));
        if let Some(users) = &configured.users {
            record.note_users(users, version, |name| rows.contains_key(name));
        }
    };
    update_record(shared, note).await;

    shared.node.set_credentials_failure(file_error.clone());
    if file_error.is_some() {
        return Ok(Progress::Unconfirmed);
    }
    warn_if_overridden(shared, &configured);
    Ok(Progress::Complete)
}

/// Reads and parses a users file on a blocking thread.
async fn read(path: &Path) -> Result<FileUsers, String> {
    let path = path.to_owned();
    spawn_blocking(move || file::read(&path)).await.map_err(|error| error.to_string())?
}

/// Changes the record of the credentials that this node has last read from its settings, and stores it if it differs.
/// `note` also gets the version of the users.
async fn update_record(shared: &Shared, note: impl FnOnce(&mut Record, u64)) {
    let mut record = shared.acl.record.lock().clone().unwrap_or_default();
    note(&mut record, shared.acl.table().version);
    let former = shared.acl.record.lock().replace(record.clone());
    // This starts a comparison of the credentials with those of the other nodes.
    shared.acl.reconfigured.notify_one();
    if former.as_ref() == Some(&record) {
        return;
    }

    // Serializing strings and numbers cannot fail.
    let bytes = serde_json::to_vec(&record).unwrap_or_default();
    if let Err(error) = shared.node.store_credentials_record(bytes).await {
        tracing::warn!("cannot record the credentials, so the next start may apply them again: {error}");
    }
}

/// Writes the users that the settings have changed or deleted to the audit log, and their number to the log.
fn log_changes(shared: &Shared, rows: &Rows) {
    for (name, rules) in rows {
        let event = audit::Event::new(if rules.is_some() { "user_changed" } else { "user_deleted" });
        shared.audit.add(event.with("protocol", "settings").with("object", &name.0));
    }
    if !rows.is_empty() {
        tracing::info!(event = "credentials_applied", "users changed by the settings: {}", rows.len());
    }
}

/// Warns if `requirepass` differs from the value in `own_record`, which this node last read, but the stored user
/// `default` still accepts that former value.
fn warn_if_former_password_stays(shared: &Shared, own_record: Option<&Record>, password: Option<&str>) {
    if let Some(own_record) = own_record
        && !own_record.has_password(password)
        && let Some(former) = own_record.password_hash()
        && shared.acl.table().stored(DEFAULT).is_some_and(|user| user.has_password_hash(former))
    {
        tracing::warn!(
            event = "password_kept",
            "the user `default` still accepts the former `requirepass`. To replace all its passwords, run CONFIG SET requirepass SECRET"
        );
    }
}

/// Returns whether the user `default` is stored, and does not have this password.
fn default_lacks_password(table: &UserTable, password: &str) -> bool {
    table.stored(DEFAULT).is_some_and(|user| !user.has_password_hash(&hash(password.as_bytes())))
}

/// Warns wherever access differs from what a reader of the settings would expect.
fn warn_if_overridden(shared: &Shared, configured: &Configured) {
    let settings = shared.settings();
    let table = shared.acl.table();
    if configured.password.as_ref().is_some_and(|password| default_lacks_password(&table, password)) {
        tracing::warn!(
            event = "password_ignored",
            "`requirepass` is not a password of the stored user `default`. To make it so, run CONFIG SET requirepass SECRET, or \
             change the setting"
        );
    }

    let Some(path) = &settings.users_file else { return };
    let place = path.display();
    if table.is_open(&settings) {
        tracing::warn!(
            event = "password_off",
            "clients need no password although `users_file` is set: give the user `default` one in {place}, or set `requirepass`"
        );
    }

    let Some(users) = &configured.users else {
        tracing::warn!(event = "users_file_differs", "{place} is missing, so the stored users apply");
        return;
    };
    if *users != as_file_users(shared, &table, users.contains_key(DEFAULT)) {
        let problem = if settings.has_users_in_configuration {
            "the configuration differs from the stored users, which apply: CONFIG REWRITE writes them to it"
                .to_owned()
        } else {
            format!(
                "{place} differs from the stored users: ACL LOAD applies the file, ACL SAVE overwrites it"
            )
        };
        tracing::warn!(event = "users_file_differs", "{problem}");
    }
}

/// Returns the rules of all users in the form of a users file, with `default` only if `includes_default` is set.
///
/// Loading a file without `default` leaves that user as it is: resetting it, as Redis does, would switch off its
/// password.
fn as_file_users(shared: &Shared, table: &UserTable, includes_default: bool) -> FileUsers {
    let settings = shared.settings();
    let mut users = FileUsers::new();
    for name in table.names() {
        if (includes_default || name != DEFAULT)
            && let Some(user) = table.user(&settings, &name)
        {
            users.insert(name, user.text());
        }
    }
    users
}

/// Replaces the users with those of a file, for `ACL LOAD`, and records the file's lines as applied. The user `default`
/// stays as it is if the file has no line for it.
pub(crate) async fn load(shared: &Shared, path: &Path) -> Result<(), String> {
    let _configuring = shared.acl.configuring.lock().await;
    let users = read(path).await?;

    let replace = |table: &UserTable| {
        let present = as_file_users(shared, table, users.contains_key(DEFAULT));
        // Mark every present user as deleted, and then overwrite the rows of those in the file.
        let mut rows: Rows = present.into_keys().map(|name| (Text(name), None)).collect();
        rows.extend(users.iter().map(|(name, rules)| (Text(name.clone()), Some(Text::of(rules)))));
        Ok((rows, ()))
    };
    change(shared, replace).await.map_err(|error| error.text().to_owned())?;

    update_record(shared, |record, version| record.note_whole_file(&users, version)).await;
    Ok(())
}

/// Stores the user `default` after its line has been saved, if it only has the password from the settings. A saved line
/// counts as applied, so the user would otherwise lose its password together with the setting. Saving must not change who
/// can log in, so nothing is stored if another node has another password.
async fn store_default_user(shared: &Shared) {
    let Some(password) = shared.settings().requirepass.clone() else { return };
    if !shared.acl.table().default_follows_settings() {
        return;
    }

    let others = credentials_of_nodes::records(shared).await;
    if others.iter().any(|other| !other.has_password(Some(&password))) {
        return;
    }

    let rules = Text::of(&User::with_all_rights(Some(&password)).text());
    let store = |table: &UserTable| {
        let row = table.default_follows_settings().then(|| (Text::of(DEFAULT), Some(rules.clone())));
        let rows = Rows::from_iter(row);
        Ok((rows.clone(), rows))
    };
    match change(shared, store).await {
        Ok(rows) => log_changes(shared, &rows),
        Err(error) => tracing::warn!(
            "the user `default` still needs `requirepass`, because it cannot be stored: {}",
            error.text()
        ),
    }
}

/// Raises the version of the users if it is still 0, at which a node imports its whole file. Otherwise a node that does
/// not know the records, as after a restore, would import a saved `default nopass` in spite of `requirepass`.
async fn end_first_load(shared: &Shared) {
    if shared.acl.table().version > 0 {
        return;
    }

    // At version 0 the user `default` is not stored, so deleting it changes only the version.
    let raise = |table: &UserTable| {
        let row = (table.version == 0).then(|| (Text::of(DEFAULT), None));
        Ok((Rows::from_iter(row), ()))
    };
    if let Err(error) = change(shared, raise).await {
        tracing::warn!("cannot record that the users file has been saved: {}", error.text());
    }
}

/// Writes the users to a file, and records that this was no change by the operator, also at the nodes that share the file.
pub(crate) async fn save(shared: &Shared, path: &Path) -> io::Result<()> {
    let configuring = shared.acl.configuring.lock().await;
    let table = shared.acl.table();
    let includes_default = true;
    let users = as_file_users(shared, &table, includes_default);

    let settings = shared.settings();
    let path = path.to_owned();
    spawn_blocking(move || file::write(&path, &table, &settings)).await??;

    // Neither a later removal of `requirepass` nor a first import of the saved file may change who can log in.
    store_default_user(shared).await;
    end_first_load(shared).await;
    update_record(shared, |record, version| record.note_whole_file(&users, version)).await;

    // Two nodes that save at the same time would otherwise wait for each other's lock.
    drop(configuring);
    credentials_of_nodes::announce_saved(shared, &users).await;
    Ok(())
}

/// Records the users of this node's file if they are those that another node has just saved, which have the hash
/// `saved`. Otherwise the next start would take them for changes by the operator, and undo the `ACL` commands since.
pub(crate) async fn record_save_of_other(shared: &Shared, saved: &str) {
    let _configuring = shared.acl.configuring.lock().await;
    let Some(path) = shared.settings().users_file.clone() else { return };
    let Ok(users) = read(&path).await else { return };

    let has_record = shared.acl.record.lock().is_some();
    if has_record && credentials_of_nodes::hash_of(&users) == saved {
        update_record(shared, |record, version| record.note_whole_file(&users, version)).await;
    }
}

/// `CONFIG REWRITE`: writes the changes to the configuration, and records that its credentials were no change by the operator.
pub(crate) async fn rewrite(shared: &Shared) -> Result<Reply, ErrorReply> {
    let _configuring = shared.acl.configuring.lock().await;
    let settings = shared.settings();
    let table = shared.acl.table();

    // A password from `CONFIG SET` is not written if an `ACL` command has replaced it since.
    let mut changed = ChangedConfiguration { settings: shared.changed_settings().clone(), users: None };
    changed.settings.retain(|name, value| {
        *name != "requirepass" || value.is_empty() || !default_lacks_password(&table, value)
    });
    let password = changed.settings.get("requirepass").or(settings.requirepass.as_ref()).cloned();

    let saves_users = settings.has_users_in_configuration && users_differ(shared, &table).await;
    changed.users = saves_users.then(|| table.lines(&settings).into_iter().map(Vec::from).collect());
    let reply = shared.rewrite_settings(changed).await?;

    if saves_users {
        store_default_user(shared).await;
        let includes_default = true;
        let users = as_file_users(shared, &table, includes_default);
        update_record(shared, |record, version| record.note_whole_file(&users, version)).await;
    }
    if let Some(password) = &password
        && !password.is_empty()
        && !default_lacks_password(&table, password)
    {
        let is_applied = false;
        let note = |record: &mut Record, version| record.note_password(Some(password), version, is_applied);
        update_record(shared, note).await;
    }
    Ok(reply)
}

/// Returns whether the stored users may differ from the `user` directives of the configuration. The generated users file
/// has those directives as they were at startup.
async fn users_differ(shared: &Shared, table: &UserTable) -> bool {
    let at_start = match &shared.settings().users_file {
        Some(path) => read(path).await.ok(),
        None => Some(FileUsers::new()),
    };
    // If the record differs from that file, the directives may have been rewritten since the start.
    let was_rewritten =
        shared.acl.record.lock().as_ref().is_some_and(|record| !record.has_users(at_start.as_ref()));
    was_rewritten || at_start != Some(as_file_users(shared, table, !table.default_follows_settings()))
}
