//! Reconciles the stored users with `requirepass` and the users file, at the start and after `SIGHUP`. A node serves no
//! client until that has succeeded for the settings with which it started.

use super::credentials_of_nodes::{self, Passwords};
use super::renewal::{change, reload_users};
use super::users_file::{read, update_record};
use crate::acl::configured::{self, Configured, Reader, Record, Rows};
use crate::acl::trust::POLL_EVERY;
use crate::acl::{DEFAULT, User, UserTable, audit, file, hash};
use crate::settings::ServerSettings;
use crate::shared::Shared;
use kvorum_model::ErrorReply;
use kvorum_node::{Node, Text};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// The longest delay before another attempt to apply the credentials.
const RETRY_EVERY: Duration = Duration::from_secs(2);

const DROPS_PASSWORD: &str = "`redis-server` has served this store with a password, and these settings have none. Set \
     `requirepass` here too, at least for one start";

/// Reconciles the users with the settings at the start, and returns the task that does so whenever the settings are read
/// again. In a cluster the first time is also left to that task, and clients wait for it.
pub(crate) async fn start(shared: &Arc<Shared>) -> Result<impl Future<Output = ()> + use<>, String> {
    let mut passwords = shared.configured_password();
    shared.acl.trust.set_withheld(true);
    reload_users(shared);
    *shared.acl.record.lock() = stored_record(&shared.node)?;

    let settings = shared.settings();
    let mut configured = with_password(settings.requirepass.as_deref());
    if let Some(path) = &settings.users_file {
        configured.users = Some(read(path).await?);
    }

    if settings.starts_with_configured_users {
        let record = shared.acl.record.lock().clone();
        store(shared, |table| configured.replacement(table, record.as_ref())).await?;
        update_record(shared, |record| record.note_of_redis(&configured)).await;
        warn_if_overridden(shared, &configured);
        shared.acl.trust.set_withheld(false);
    } else if shared.node.is_clustered() {
        hold_clients_back(shared, &configured)?;
        // This makes the task begin with an attempt.
        passwords.mark_changed();
    } else {
        let is_urgent = may_change_access(shared, &configured);
        reset_default_user(shared).await?;
        match apply(shared, &configured).await {
            Ok(()) => {}
            Err(error) if is_urgent => return Err(error),
            // A full disk must not prevent a start with unchanged settings.
            Err(_) => passwords.mark_changed(),
        }
        shared.acl.trust.set_withheld(false);
    }

    let shared = Arc::clone(shared);
    Ok(async move {
        // Redis reads its users only at the start and for `ACL LOAD`.
        if !settings.starts_with_configured_users {
            // Clients may still be held back, but the node's copy of the users must be fit for use.
            shared.acl.trust.checked().await;
            tokio::join!(follow(&shared, passwords), compare_with_cluster(&shared));
        }
    })
}

/// Fails if `redis-server` has last served the store of `node` with a `requirepass`, and `settings` would leave it open.
pub fn check_password_of_redis(node: &Node, settings: &ServerSettings) -> Result<(), String> {
    let had_password = stored_record(node)?.is_some_and(|record| record.has_password_of_redis());
    if !had_password || settings.reset_default_user {
        return Ok(());
    }

    let users = settings.users_file.as_deref().map(file::read).transpose()?;
    let configured = Configured { users, ..with_password(settings.requirepass.as_deref()) };
    if configured.needs_password() || !UserTable::of(&node.users()).is_open(settings) {
        return Ok(());
    }
    Err(DROPS_PASSWORD.to_owned())
}

/// Notes the password that `CONFIG REWRITE` has written to the configuration of `redis-server`.
pub(crate) async fn note_rewritten_password(shared: &Shared) {
    let settings = shared.settings();
    if settings.starts_with_configured_users {
        let configured = with_password(settings.requirepass.as_deref());
        update_record(shared, |record| record.note_of_redis(&configured)).await;
    }
}

fn stored_record(node: &Node) -> Result<Option<Record>, String> {
    let stored = node.credentials_record().map_err(|error| error.to_string())?;
    Ok(stored.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
}

fn with_password(password: Option<&str>) -> Configured {
    Configured { password: password.map(|password| hash(password.as_bytes())), users: None }
}

/// Returns whether this node has reconciled these credentials before.
fn is_recorded(shared: &Shared, configured: &Configured) -> bool {
    shared.acl.record.lock().as_ref().is_some_and(|record| {
        let mut updated = record.clone();
        updated.note(configured);
        updated == *record
    })
}

/// Returns whether the credentials with which this node starts may change who has access.
fn may_change_access(shared: &Shared, configured: &Configured) -> bool {
    let settings = shared.settings();
    let must_be_closed = configured.needs_password() && shared.acl.table().is_open(&settings);
    !is_recorded(shared, configured) || must_be_closed || settings.reset_default_user
}

/// Makes the clients of a starting cluster node wait until it has compared its users with those of the cluster, and until
/// it has applied its settings if they may change the users.
fn hold_clients_back(shared: &Shared, configured: &Configured) -> Result<(), String> {
    if shared.settings().reset_default_user && configured.password.is_none() {
        return Err("in a cluster, --reset-default-user needs the new password: set `requirepass`".to_owned());
    }

    let must_wait = may_change_access(shared, configured);
    shared.acl.trust.set(Duration::ZERO);
    shared.acl.trust.set_withheld(must_wait);
    shared.acl.is_awaited.store(must_wait && !configured.is_empty(), Relaxed);
    Ok(())
}

/// Applies the credentials whenever the settings have been read, and repeats a failed attempt. The first success admits
/// the clients that were held back. Runs until the server stops.
async fn follow(shared: &Shared, mut passwords: watch::Receiver<Option<String>>) {
    let mut failure = None;
    while passwords.changed().await.is_ok() {
        let password = passwords.borrow_and_update().clone();
        let version = shared.acl.table().version;
        let error = attempt(shared, password.as_deref()).await.err();
        // If the user `default` is not stored, its password changes without a change of the users.
        shared.end_revoked_logins();

        if shared.acl.trust.is_withheld() {
            shared.acl.is_awaited.store(error.is_some(), Relaxed);
            shared.acl.trust.set_withheld(error.is_some());
            shared.invalidate_sessions();
            if let Some(new) = error.as_ref().filter(|_| error != failure) {
                tracing::error!(event = "users_unknown", "this node serves no clients: {new}");
            }
        }
        failure = error;
        shared.node.set_credentials_failure(failure.clone());

        if failure.is_some() {
            // A change of the users may have removed the cause.
            let _ = timeout(RETRY_EVERY, shared.node.users_after(version)).await;
            passwords.mark_changed();
        }
    }
}

/// Reads the users file, and applies it together with `password`. An invalid file does not delay a new password.
async fn attempt(shared: &Shared, password: Option<&str>) -> Result<(), String> {
    let _configuring = shared.acl.configuring.lock().await;
    let is_starting = shared.acl.trust.is_withheld();

    let mut configured = with_password(password);
    let mut file_status = Ok(());
    if let Some(path) = &shared.settings().users_file {
        match read(path).await {
            Ok(users) => configured.users = Some(users),
            Err(error) if is_starting => return Err(error),
            Err(error) => file_status = Err(error),
        }
    }

    if is_starting {
        reset_default_user(shared).await?;
        check_passwords_of_others(shared, &configured).await?;
    }
    apply(shared, &configured).await?;
    file_status
}

/// Fails if this node is new and needs no password, while another node has one that it has not stored yet.
async fn check_passwords_of_others(shared: &Shared, configured: &Configured) -> Result<(), String> {
    if configured.needs_password() || shared.acl.record.lock().is_some() {
        return Ok(());
    }

    loop {
        reload_users(shared);
        if !shared.acl.table().default_follows_settings() {
            return Ok(());
        }

        match credentials_of_nodes::ask(shared).await {
            Passwords::Unknown if shared.node.reaches_majority() => sleep(POLL_EVERY).await,
            // Only a former member gets here without a majority. It must stay usable for a recovery.
            Passwords::None | Passwords::Unknown => return Ok(()),
            Passwords::At(node) => {
                // A node of this release is about to store its password.
                if timeout(RETRY_EVERY, shared.node.users_after(shared.acl.table().version)).await.is_err() {
                    return Err(format!("{node} has `requirepass`. Give this node the same"));
                }
            }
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

    // At a standalone node, `default` follows `requirepass` once it is deleted. A cluster needs it stored.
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

/// Describes this node for the decision about its credentials.
fn reader(shared: &Shared) -> Reader {
    let node = &shared.node;
    let is_starting = shared.acl.trust.is_withheld();
    // With an empty record, all settings count as changed. A reset is thereby the way out if all nodes are new.
    let record_of_reset = shared.settings().reset_default_user.then(Record::default);
    Reader {
        record: shared.acl.record.lock().clone().or(record_of_reset),
        is_alone: !node.is_clustered() || is_starting && node.has_brought_users(),
        is_clustered: node.is_clustered(),
        may_store_open_default: node.has_one_set_of_users(),
    }
}

/// Reconciles the stored users with these credentials, and records that this node has done so.
async fn apply(shared: &Shared, configured: &Configured) -> Result<(), String> {
    reload_users(shared);
    let reader = reader(shared);
    let is_done = || configured.changes(&shared.acl.table(), &reader).is_ok_and(|rows| rows.is_empty());

    // New credentials need the cluster's confirmation even if they seem to change nothing, because this node's copy of the
    // users may be out of date.
    if !is_done() || !configured.is_empty() && !is_recorded(shared, configured) {
        store(shared, |table| configured.changes(table, &reader)).await?;
        if !is_done() {
            return Err("this node has not received the changed users yet".to_owned());
        }
    }

    // The random password of a temporary server is none of the operator's settings.
    if !shared.settings().serves_temporary_copy {
        update_record(shared, |record| record.note(configured)).await;
    }
    warn_if_overridden(shared, configured);
    Ok(())
}

/// Stores the rows that `make` derives from the settings, and writes the users that they change to the audit log.
async fn store(shared: &Shared, make: impl Fn(&UserTable) -> Result<Rows, String>) -> Result<(), String> {
    let storing = change(shared, |table| {
        let rows = make(table).map_err(ErrorReply::new)?;
        let changed = configured::changed_users(table, &rows);
        Ok((rows, changed))
    });
    let changed = storing.await.map_err(|error| error.text().to_owned())?;

    for (name, rules) in &changed {
        let event = audit::Event::new(if rules.is_some() { "user_changed" } else { "user_deleted" });
        shared.audit.add(event.with("protocol", "settings").with("object", &name.0));
    }
    if !changed.is_empty() {
        tracing::info!(event = "credentials_applied", "users changed by the settings: {}", changed.len());
    }
    Ok(())
}

/// Warns where access differs from what a reader of the settings would expect.
fn warn_if_overridden(shared: &Shared, configured: &Configured) {
    let table = shared.acl.table();
    if let (Some(password), Some(default)) = (&configured.password, table.stored(DEFAULT))
        && !default.has_password_hash(password)
    {
        tracing::warn!(
            event = "password_ignored",
            "`requirepass` is no longer a password of the user `default`. To make it so, run CONFIG SET requirepass SECRET"
        );
    }

    if configured.users.is_some() && table.is_open(&shared.settings()) {
        tracing::warn!(
            event = "password_off",
            "clients need no password although `users_file` is set: give the user `default` one there, or set `requirepass`"
        );
    }
}

/// Keeps the problem `credentials_differ` up to date. It also records this node's file once the cluster has the same, as
/// after `ACL SAVE` to a shared file, so that an edit back to the former contents counts as a change. Runs until the server
/// stops.
async fn compare_with_cluster(shared: &Shared) {
    while shared.node.is_clustered() {
        let configuring = shared.acl.configuring.lock().await;
        reload_users(shared);
        let table = shared.acl.table();
        let path = shared.settings().users_file.clone();

        let has_record = shared.acl.record.lock().is_some();
        if has_record
            && let Some(path) = &path
            && let Ok(users) = read(path).await
            && configured::is_applied(&table, &users)
        {
            update_record(shared, |record| record.note_file(&users)).await;
        }

        let record = shared.acl.record.lock().clone();
        let replaced = record.map(|record| configured::replaced_settings(&table, &record, path.is_some()));
        shared.node.set_credentials_differences(replaced.unwrap_or_default());
        drop(configuring);

        tokio::select! {
            biased;
            () = shared.acl.reconfigured.notified() => {}
            _ = shared.node.users_after(table.version) => {}
        }
    }
}
