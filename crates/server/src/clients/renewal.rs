//! Changes to users, made on this node or another, and their effect on open connections.

use crate::acl::UserTable;
use crate::acl::configured::Rows;
use crate::clients::Client;
use crate::settings::ServerSettings;
use crate::shared::Shared;
use kvorum_model::ErrorReply;
use kvorum_node::{Text, Topic, UsersChange};
use std::collections::HashMap;
use std::sync::Arc;

/// The maximum number of attempts when other administrators change users concurrently.
const ATTEMPTS_MAX: usize = 16;

/// Applies the changes to users that `make` computes from the current users. `make` is called again if the
/// users were changed concurrently. It returns the new rules by user name, with `None` for a deletion, and a value that
/// this function returns once the change is stored.
pub(crate) async fn change<T>(
    shared: &Shared,
    mut make: impl FnMut(&UserTable) -> Result<(Rows, T), ErrorReply>,
) -> Result<T, ErrorReply> {
    let namespaces = shared.node.namespaces();
    let is_copied_by_standby =
        namespaces.begin_change_of_users().await.map_err(|error| error.error_reply())?;

    for _ in 0..ATTEMPTS_MAX {
        reload_users(shared);
        let table = shared.acl.table();
        let (mut rows, result) = make(&table)?;
        for (name, rules) in &mut rows {
            if let Some(text) = rules {
                *text = Text(table.stored_rules(&name.0, &text.0).into());
            }
        }
        if rows.is_empty() && !shared.node.is_clustered() {
            return Ok(result);
        }

        // This node's copy of the ACL users may be out of date, so even an empty change needs the cluster's
        // confirmation. It leaves the version as it is.
        let next = rows.is_empty().then_some(table.version);
        let change = UsersChange { seen: table.version, rows, next };
        let is_applied = shared.node.change_users(change).await.map_err(|error| error.error_reply())?;
        if is_applied {
            reload_users(shared);
            if is_copied_by_standby {
                // Fail if a switch of roles has overtaken the change, because the new primary may lack it.
                namespaces.confirm_copied_change().await.map_err(|error| error.error_reply())?;
            }
            return Ok(result);
        }
    }
    Err(ErrorReply::new("BUSY other administrators are changing users concurrently: nothing was changed"))
}

/// Compiles the users if there is a newer version. Closes the connections of deleted users and connections
/// with a subscription or an HTTP request that is no longer allowed.
pub(crate) fn reload_users(shared: &Shared) {
    // A caller that finds the table current must still wait until another thread has applied it to the connections.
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

    // Until clients are admitted, the settings may still give `default` a password.
    if !shared.acl.trust.is_withheld() {
        warn_if_opened(&shared.settings(), &before, &table);
    }
    shared.invalidate_sessions();
    shared.end_revoked_logins();

    let mut subscribers: HashMap<u64, (Arc<Client>, Arc<crate::acl::Rights>)> = HashMap::new();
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
    if !now.is_open(settings) || before.is_open(settings) {
        return;
    }
    let reason = if now.default_follows_settings() {
        "`requirepass` is not set"
    } else {
        "the user `default` has the rule `nopass`"
    };
    tracing::warn!(
        event = "password_off",
        "clients need no password: {reason}. To require one, run CONFIG SET requirepass SECRET"
    );
}

/// Applies the changes to ACL users that are made on other nodes. Runs until the server stops.
pub(crate) async fn follow(shared: Arc<Shared>) {
    shared.acl.trust.checked().await;

    loop {
        shared.node.users_after(shared.acl.table().version).await;
        reload_users(&shared);
    }
}
