//! Gives a standby cluster the users of its source, except where that could lock its own administrators out.

use crate::members::{Members, Roster};
use crate::messages::to_json;
use crate::peer::Peer;
use crate::site::{Result, Site, UserRules, failure, text_of};
use crate::target::Target;
use crate::task::Task;
use bytes::Bytes;
use kvorum_catalog::tasks::{Boxed, spawn_blocking};
use kvorum_node::{Text, reach};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const NOT_PERMITTED: &str = "the login of the standby lacks the permission +standby|users";

/// The number of copied users beyond which the deleted ones are forgotten. It is twice the limit of a cluster's users.
const LISTED_USERS_MAX: usize = 2_000;

/// The reply to `STANDBY USERS`.
#[derive(Serialize, Deserialize)]
pub(super) struct UserList {
    pub(super) rules: BTreeMap<Text, Text>,
    /// The users that the cluster has copied while it was a standby.
    copied: BTreeSet<Text>,
}

/// Returns the changes that give this cluster the `source`'s users: the rules for each name, or `None` to delete it.
/// Only `copied` users, which have come from the source earlier, are deleted. The `kept` users and this cluster's own
/// administrators are never changed. An administrator who has the source's rules is the source's, and counts as copied.
fn changes_of_users(
    own: &BTreeMap<Text, UserRules>,
    source: &BTreeMap<Text, Text>,
    copied: &BTreeSet<Text>,
    kept: &[Text],
) -> BTreeMap<Text, Option<Text>> {
    let is_own_administrator = |name, rules: &Text| {
        own.get(name).is_some_and(|user| user.is_administrator && user.rules != *rules)
            && !copied.contains(name)
    };

    let mut rows = BTreeMap::new();
    for (name, rules) in source {
        if !kept.contains(name) && !is_own_administrator(name, rules) {
            rows.insert(name.clone(), Some(rules.clone()));
        }
    }
    for name in copied {
        if !kept.contains(name) && !source.contains_key(name) {
            rows.insert(name.clone(), None);
        }
    }
    rows
}

impl Site {
    /// Executes `STANDBY USERS`: returns as JSON the rules of all users, with their password hashes, and the names of
    /// those that this cluster has copied from a source. Fails unless the cluster has an active link.
    pub fn users(&self) -> Boxed<'_, Result<Bytes>> {
        Box::pin(async move {
            // Until an administrator has linked the cluster, a rule such as `+@all -acl` must still hide the hashes.
            let holder = self.namespaces().latest_cluster_link().await?;
            let holder = holder.filter(|holder| holder.settings.link().is_active());
            let holder = holder.ok_or_else(|| failure("this cluster has neither a standby nor a source"))?;

            let copied = self.roster(holder.id).await?.users;
            let rules = self.server.users().into_iter().map(|(name, user)| (name, user.rules)).collect();
            Ok(to_json(&UserList { rules, copied }))
        })
    }
}

impl Task<'_> {
    /// Returns the users that stay as they are: `default`, the one who has linked this cluster, and the one with the name
    /// of this cluster's login, which the other cluster probably uses too.
    async fn protected_users(&self, peer: &Peer<'_>) -> Result<Vec<Text>> {
        let credentials = self.site.credentials.clone();
        let uses_tls = peer.address.uses_tls;
        // The callback reads the current login, and may block.
        let login = spawn_blocking(move || credentials.0(uses_tls)).await.map_err(failure)?;
        let login_user = login.map_err(failure)?.user.map(|user| Text::of(user.as_bytes()));

        Ok([Text::of(b"default")]
            .into_iter()
            .chain(self.link().administrator.clone())
            .chain(login_user)
            .collect())
    }

    /// Copies the users again if they have changed here. An edit of this cluster's users file applies all its lines, which
    /// may have passwords that the source has revoked.
    pub(crate) async fn renew_users(
        &self,
        target: &mut Target<'_>,
        members: &mut Members,
        peer: &mut Peer<'_>,
    ) -> Result<()> {
        let version = Some(self.site.node.users().version);
        let Some(roster) = members.roster.as_mut().filter(|_| members.users_version != version) else {
            return Ok(());
        };

        let before = roster.clone();
        self.copy_users(target, roster, peer).await?;
        if *roster != before {
            target.commit(vec![roster.write()]).await?;
        }
        members.users_version = version;
        Ok(())
    }

    /// Copies the users, or notes in the roster why that is not possible. The caller stores the roster.
    pub(super) async fn copy_users(
        &self,
        target: &mut Target<'_>,
        roster: &mut Roster,
        peer: &mut Peer<'_>,
    ) -> Result<()> {
        let Some(source) = peer.users::<UserList>().await? else {
            roster.users_error = Some(NOT_PERMITTED.to_owned());
            return Ok(());
        };
        // `roster.users` lists the users that follow the source. A former primary adds those that its successor had
        // copied from it.
        if std::mem::take(&mut roster.inherits_users) {
            roster.users.extend(source.copied);
        }

        let own = self.site.server.users();
        let mut rows =
            changes_of_users(&own, &source.rules, &roster.users, &self.protected_users(peer).await?);

        // Store the new names before the users change. After a crash, a copied administrator that the roster does not
        // list would pass for one of this cluster.
        let known = roster.users.len();
        roster.users.extend(rows.keys().cloned());
        if roster.users.len() > known {
            target.commit(vec![roster.write()]).await?;
            reach!("standby/users-listed");
        }

        // Only the users that differ are changed.
        rows.retain(|name, rules| own.get(name).map(|user| &user.rules) != rules.as_ref());
        let changed = if rows.is_empty() { Ok(()) } else { self.site.server.change_users(rows).await };
        match changed {
            Ok(()) => {
                // Deleted users stay listed, because this cluster's users file may bring them back.
                if roster.users.len() > LISTED_USERS_MAX {
                    roster.users.retain(|name| source.rules.contains_key(name));
                }
                roster.users_error = None;
            }
            Err(error) if error.is_temporary() => return Err(error),
            // A limit on users must not stop the replication of the keys.
            Err(error) => roster.users_error = Some(text_of(&error).to_owned()),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_copied_users_are_deleted_and_own_administrators_stay() {
        let text = |text: &str| Text::of(text.as_bytes());
        let user = |name, is_administrator| (text(name), UserRules { rules: text("old"), is_administrator });
        let own = BTreeMap::from([
            user("own-admin", true),
            user("copied-admin", true),
            user("linker", true),
            user("app", false),
            user("monitor", false),
            user("revoked", false),
        ]);
        let source = ["own-admin", "copied-admin", "app", "new"].map(|name| (text(name), text("new"))).into();
        let copied = ["copied-admin", "revoked", "linker"].map(text).into();

        let mut expected =
            BTreeMap::from(["copied-admin", "app", "new"].map(|name| (text(name), Some(text("new")))));
        expected.insert(text("revoked"), None);
        assert_eq!(changes_of_users(&own, &source, &copied, &[text("linker")]), expected);
    }
}
