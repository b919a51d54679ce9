//! Changes to users, made on this node or another, and their effect on open connections.

use crate::acl::{DEFAULT, UserTable, file};
use crate::clients::Client;
use crate::settings::ServerSettings;
use crate::shared::Shared;
use bytes::Bytes;
use kvorum_model::ErrorReply;
use kvorum_node::{Text, Topic, UsersChange};
use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// The maximum number of attempts when other administrators change users concurrently.
const ATTEMPTS_MAX: usize = 16;

/// The delay before `users_file` is read again after a failure.
const RETRY_EVERY: Duration = Duration::from_secs(5);

/// Changes to users: the new rules by user name, or `None` to delete the user.
pub(crate) type Rows = BTreeMap<Text, Option<Text>>;

/// Applies the changes to users that `make` computes from the current users. `make` is called again if the
/// users were changed concurrently.
pub(crate) async fn change<T>(
    shared: &Shared,
    mut make: impl FnMut(&UserTable) -> Result<(Rows, T), ErrorReply>,
) -> Result<T, ErrorReply> {
    for _ in 0..ATTEMPTS_MAX {
        reload_users(shared);
        let table = shared.acl.table();
        let (mut rows, result) = make(&table)?;
        for (name, rules) in &mut rows {
            *rules = rules.as_ref().map(|rules| Text(table.stored_rules(&name.0, &rules.0).into()));
        }
        if rows.is_empty() && !shared.node.is_clustered() {
            return Ok(result);
        }
        // This node's copy of the ACL users may be out of date, so even an empty change needs the cluster's
        // confirmation.
        let next = rows.is_empty().then_some(table.version);
        let change = UsersChange { seen: table.version, rows, next };
        if shared.node.change_users(change).await.map_err(|error| error.error_reply())? {
            reload_users(shared);
            return Ok(result);
        }
    }
    Err(ErrorReply::new("BUSY other administrators are changing users concurrently: nothing was changed"))
}

/// Compiles the users if there is a newer version. Closes the connections of deleted users and connections
/// with a subscription or an HTTP request that is no longer allowed.
pub(crate) fn reload_users(shared: &Shared) {
    let _reloading = shared.acl.reloading.lock();
    let (before, table) = {
        let mut present = shared.acl.table.write();
        let users = shared.node.users();
        if users.version == present.version {
            return;
        }
        let table = Arc::new(UserTable::of(&users));
        (std::mem::replace(&mut *present, Arc::clone(&table)), table)
    };
    warn_if_opened(&shared.settings(), &before, &table);
    shared.invalidate_sessions();
    let mut subscribers: HashMap<u64, (Arc<Client>, Arc<crate::acl::Rights>)> = HashMap::new();
    shared.clients.end_revoked_requests();
    for client in shared.clients.with_requests() {
        match client.rights(&table) {
            None => client.disconnect_for_acl(),
            Some(rights) if client.is_subscriber() && !rights.is_all() => {
                subscribers.insert(client.id, (client, rights));
            }
            Some(_) => {}
        }
    }
    if subscribers.is_empty() {
        return;
    }
    for (topic, name, id) in shared.node.pubsub().own_subscriptions() {
        if let Some((client, rights)) = subscribers.get(&id)
            && !rights.may_use_channel(&name, topic == Topic::Pattern)
        {
            client.disconnect_for_acl();
        }
    }
}

/// Warns if a change of the users lets clients in without a password.
fn warn_if_opened(settings: &ServerSettings, before: &UserTable, now: &UserTable) {
    let is_about_to_be_reset = settings.reset_default_user && before.version == 0;
    if !now.is_open(settings) || before.is_open(settings) || is_about_to_be_reset {
        return;
    }
    let reason = if now.default_follows_settings() {
        "`requirepass` is not set"
    } else {
        "the user `default` has the rule `nopass`, which takes precedence over `requirepass`"
    };
    tracing::warn!(
        event = "password_off",
        "clients need no password: {reason}. To require one, run CONFIG SET requirepass SECRET"
    );
}

/// Applies the changes to ACL users that are made on other nodes. Runs until the server stops.
pub(crate) async fn follow(shared: Arc<Shared>) {
    while !shared.acl.trust.wait().await {}
    while shared.acl.is_awaited.load(Relaxed) {
        match begin(&shared).await {
            Ok(()) => end_wait(&shared),
            Err(error) => {
                tracing::error!(
                    event = "users_unknown",
                    "cannot load the users; all clients are refused until that succeeds: {error}"
                );
                tokio::time::sleep(RETRY_EVERY).await;
            }
        }
    }
    loop {
        shared.node.users_after(shared.acl.table().version).await;
        reload_users(&shared);
    }
}

/// Applies the user-related settings at startup. In a cluster this is deferred until the cluster map is
/// known, and clients are not served until then.
pub(crate) async fn prepare(shared: &Shared) -> Result<(), String> {
    reload_users(shared);
    if shared.node.is_clustered() {
        shared.acl.trust.set(Duration::ZERO);
    }
    let settings = shared.settings();
    if settings.users_file.is_none() && !settings.reset_default_user {
        return Ok(());
    }
    if !shared.node.is_clustered() {
        return begin(shared).await;
    }
    shared.acl.is_awaited.store(true, Relaxed);
    Ok(())
}

fn end_wait(shared: &Shared) {
    shared.acl.is_awaited.store(false, Relaxed);
    shared.invalidate_sessions();
}

async fn begin(shared: &Shared) -> Result<(), String> {
    let settings = shared.settings();
    reload_users(shared);
    if settings.reset_default_user && !shared.acl.table().default_follows_settings() {
        let remove = |_: &UserTable| Ok((Rows::from([(Text::of(DEFAULT), None)]), ()));
        change(shared, remove).await.map_err(|error| error.text().to_owned())?;
        tracing::warn!(
            event = "default_user_reset",
            "the user default was reset to full permissions and the password from the settings"
        );
    }
    let Some(file) = &settings.users_file else { return Ok(()) };
    if shared.acl.table().version == 0 {
        return load(shared, file).await;
    }
    let differs = match file::read(file) {
        Ok(users) => {
            let table = shared.acl.table();
            let known = replaced(&table, &users).filter_map(|name| {
                let rules = table.user(&settings, &name)?.text();
                Some((name, rules))
            });
            known.collect::<BTreeMap<_, _>>() != users
        }
        Err(_) => true,
    };
    if differs {
        tracing::info!(
            "{} differs from the stored users: ACL LOAD applies the file, ACL SAVE overwrites it",
            file.display()
        );
    }
    Ok(())
}

/// Returns the names of the users that loading an ACL file replaces or deletes. A file without `default`
/// leaves that user as it is: resetting it, as Redis does, would switch off its password.
fn replaced(table: &UserTable, file: &BTreeMap<Bytes, Vec<u8>>) -> impl Iterator<Item = Bytes> {
    table.names().into_iter().filter(|name| name != DEFAULT || file.contains_key(name))
}

/// Replaces the users with those of a file.
pub(crate) async fn load(shared: &Shared, file: &Path) -> Result<(), String> {
    let path = file.to_owned();
    let read = tokio::task::spawn_blocking(move || file::read(&path)).await;
    let users = read.map_err(|error| error.to_string())??;
    let replace = |table: &UserTable| {
        let gone = replaced(table, &users).filter(|name| !users.contains_key(name));
        let mut rows: Rows = gone.map(|name| (Text(name), None)).collect();
        rows.extend(users.iter().map(|(name, rules)| (Text(name.clone()), Some(Text::of(rules)))));
        Ok((rows, ()))
    };
    change(shared, replace).await.map_err(|error| error.text().to_owned())
}
