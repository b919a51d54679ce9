//! The commands of an operator. Each checks its preconditions and stores a role, whose task does the rest.

use crate::address::{Address, is_remote};
use crate::messages::Description;
use crate::peer::Peer;
use crate::site::{Result, Site, failure, subject_of};
use crate::watch::last_fork;
use kvorum_catalog::link::{Access, HISTORY_MS_DEFAULT, Link, Role};
use kvorum_catalog::namespace::database_number;
use kvorum_catalog::tasks::Boxed;
use kvorum_model::{ErrorReply, Reply};
use kvorum_node::{NamespaceId, NamespaceInfo, NamespaceSettings, Request, Session, Text};
use std::time::Duration;

/// The lag beyond which a switch is refused, because writes would stop for about as long.
const SWITCH_LAG_MS_MAX: u64 = 5_000;
const ROLE_WITHIN: Duration = Duration::from_secs(30);

fn wrong_role(info: &NamespaceInfo, advice: &str) -> ErrorReply {
    failure(format!("{} has the role {}: {advice}", subject_of(info), info.settings.link().role.name()))
}

fn not_registered(info: &NamespaceInfo) -> ErrorReply {
    match &Vec::from_iter(info.settings.link().standbys.keys().cloned())[..] {
        [] => failure(format!("{} has no standby", subject_of(info))),
        all => failure(format!("name one of the standbys of {}: {}", subject_of(info), all.join(" "))),
    }
}

/// Returns the standby that a command names, which it need not if there is only one.
pub(crate) fn chosen_standby<'i>(info: &'i NamespaceInfo, named: Option<&str>) -> Result<&'i String> {
    let standbys = &info.settings.link().standbys;
    let is_chosen = |known: &&String| named.map_or(standbys.len() == 1, |named| named == *known);
    standbys.keys().find(is_chosen).ok_or_else(|| not_registered(info))
}

/// Removes the standby with this address or lineage from a link. Fails if the link would get a second remote or a second
/// local standby, because that one would not learn of a promotion between the other two.
fn make_room(link: &mut Link, address: &str, lineage: u64) -> Result<()> {
    link.standbys.retain(|known, its_lineage| known != address && *its_lineage != lineage);
    if let Some(known) = link.standbys.keys().find(|known| is_remote(known) == is_remote(address)) {
        return Err(failure(format!(
            "there can be one standby in another cluster, and one in the same: first remove {known}"
        )));
    }
    Ok(())
}

/// Returns the user whom a standby cluster never deletes. A copied user must not become that one by repeating a command.
fn administrator_of(link: &Link, caller: &[u8]) -> Option<Text> {
    let first = link.administrator.clone().filter(|_| link.is_active());
    first.or_else(|| link.covers_cluster.then(|| Text::of(caller)))
}

impl Site {
    /// Asks the namespace or cluster at `address` for its description. Fails if it has the same origin (identity) as
    /// `info`, which a copied data directory has too.
    async fn describe_other(&self, info: &NamespaceInfo, address: &str) -> Result<Description> {
        let other = Peer::new(self, info, address)?.describe().await?;
        if other.history.origin == self.point(info, 0).origin {
            return Err(failure(format!(
                "{} cannot be its own standby, nor that of a copied data directory",
                subject_of(info)
            )));
        }
        Ok(other)
    }

    /// Fails unless a link with `address` is of the right kind, and can exist beside the other links of this cluster.
    fn check_new_link(&self, info: &NamespaceInfo, address: &str) -> Result<()> {
        let names_cluster = Address::parse(address)?.namespace.is_none();
        if info.settings.link().covers_cluster {
            if !names_cluster {
                return Err(failure(
                    "the link of a cluster needs a URL without a namespace, such as rediss://host:6379",
                ));
            }
            return self.check_no_remote_namespace_links();
        }

        if names_cluster {
            return Err(failure(
                "the URL names no namespace: add one, or link the whole cluster with STANDBY CLUSTER",
            ));
        }

        // While the whole cluster is linked, a namespace can only be linked within it, and only at the primary.
        let Some(holder) =
            self.namespaces().cluster_link().filter(|holder| holder.settings.link().is_active())
        else {
            return Ok(());
        };
        if is_remote(address) {
            return Err(failure(
                "this cluster is linked as a whole, which includes all of its strong namespaces",
            ));
        } else if holder.settings.link().role != Role::Primary {
            return Err(wrong_role(&holder, "namespaces are changed at the primary"));
        }
        Ok(())
    }

    /// Executes `STANDBY ADD` for the user `caller`.
    ///
    /// Registers the address `standby` in the link of `namespace`. A standby is identified by its lineage, which stays
    /// the same when a copy replaces its namespace.
    pub fn add<'f>(
        &'f self,
        namespace: NamespaceId,
        standby: &'f str,
        caller: &'f [u8],
    ) -> Boxed<'f, Result<()>> {
        Box::pin(async move {
            let info = self.latest(namespace).await?;
            self.check_new_link(&info, standby)?;
            // Test the connection now: after a disaster, this namespace needs it to learn that it has been superseded.
            let other = self.describe_other(&info, standby).await?;

            let known = info.settings.link();
            let lineage = other.history.lineage;
            let mut link = known.next(match known.role {
                Role::Primary => Role::Primary,
                // A superseded primary may only give its successor a new address.
                Role::Superseded { fork, .. } if fork.other.lineage == lineage => {
                    Role::Superseded { by: standby.to_owned(), fork }
                }
                _ => return Err(wrong_role(&info, "standbys are added at a primary")),
            });

            let own = self.point(&info, 0);
            if !known.has_standby(lineage) {
                if last_fork(own, known, &other).is_none() {
                    // Adopt the standby's term, so that its earlier promotions do not supersede this namespace.
                    link.term = link.term.max(other.link.term);
                } else if known.role == Role::Primary && !other.link.has_standby(own.lineage) {
                    // Each side has removed the other, so the promotion between them no longer decides which one is
                    // the primary. Equal terms would leave that to the lineages.
                    link.term = link.term.max(other.link.term + 1);
                }
            }

            // Replace any earlier entry of this standby.
            make_room(&mut link, standby, lineage)?;
            link.standbys.insert(standby.to_owned(), lineage);
            link.administrator = administrator_of(info.settings.link(), caller);
            self.node.namespaces().set_link(&info, link, HISTORY_MS_DEFAULT).await?;

            if known.covers_cluster && known.role == Role::Primary {
                self.give_members_histories(other.follows_caches).await?;
            }
            Ok(())
        })
    }

    /// Executes `STANDBY REMOVE`: removes a standby from the link of `namespace`. It need not be named if it is the only
    /// one. Fails during a switch.
    pub fn remove<'f>(&'f self, namespace: NamespaceId, standby: Option<&'f str>) -> Boxed<'f, Result<()>> {
        Box::pin(async move {
            let info = self.latest(namespace).await?;
            let mut link = info.settings.link().next(info.settings.link().role.clone());
            if link.role.access().delays_writes() {
                return Err(wrong_role(&info, "wait for the end of the switch"));
            }
            link.standbys.remove(chosen_standby(&info, standby)?);
            self.set_link(&info, link).await
        })
    }

    /// Executes `STANDBY FOLLOW` for the user `caller`.
    ///
    /// Makes `namespace` a standby of `source`. It continues from its position if that is in the source's history, and
    /// otherwise copies the source. `may_replace` forces a copy, and allows it to overwrite existing keys.
    pub fn follow<'f>(
        &'f self,
        namespace: NamespaceId,
        source: &'f str,
        may_replace: bool,
        caller: &'f [u8],
    ) -> Boxed<'f, Result<()>> {
        Box::pin(async move {
            let info = self.latest(namespace).await?;
            self.check_new_link(&info, source)?;
            let other = self.describe_other(&info, source).await?;
            let position = self.position_of_standby(&info).await?;

            let lineage = self.point(&info, 0).lineage;
            if other.follows.is_some_and(|(point, _)| point.lineage == lineage) {
                return Err(failure(format!(
                    "{source} follows this {}: exchange their roles with STANDBY SWITCH",
                    if other.link.covers_cluster { "cluster" } else { "namespace" }
                )));
            } else if !other.link.has_standby(lineage) {
                return Err(failure(format!("register this standby at {source} first, with STANDBY ADD")));
            } else if other.is_open == Some(false) && self.server.is_open() {
                return Err(failure(format!(
                    "{source} needs a login, and this cluster would serve its keys without one: set `requirepass` here first"
                )));
            }

            let copying = Role::Copying {
                source: source.to_owned(),
                seen: other.history,
                has_state: position.is_some(),
            };
            let role = match &info.settings.link().role {
                role if role.access().delays_writes()
                    || matches!(role, Role::Copy { .. } | Role::Installing { .. }) =>
                {
                    return Err(wrong_role(&info, "it cannot follow now"));
                }
                role if may_replace || role.access() == Access::Loading => copying,
                _ if position.is_some_and(|position| position.source.has_history_of(other.history)) => {
                    Role::Standby { source: source.to_owned() }
                }
                _ => {
                    self.check_is_empty(&info, source).await?;
                    if info.settings.link().covers_cluster {
                        self.check_no_own_definitions(&info, source).await?;
                    }
                    copying
                }
            };

            let mut link = info.settings.link().next(role);
            link.administrator = administrator_of(info.settings.link(), caller);
            // The new source must no longer be registered as a standby of this namespace.
            make_room(&mut link, source, other.history.lineage)?;
            self.set_link(&info, link).await
        })
    }

    pub(crate) async fn has_keys(&self, namespace: NamespaceId) -> Result<bool> {
        // This is no transaction, which an available namespace would refuse.
        let request = [Request::resolve(namespace, &[b"RANDOMKEY"])?];
        let (mut replies, _) = Box::pin(self.node.run(&mut Session::new(), &request)).await?;
        match replies.pop() {
            Some(Reply::Error(error)) => Err(error),
            reply => Ok(reply != Some(Reply::Nil)),
        }
    }

    /// Fails if a namespace that following `source` may overwrite has keys: `holder` itself, or any namespace if the link
    /// covers the cluster.
    async fn check_is_empty(&self, holder: &NamespaceInfo, source: &str) -> Result<()> {
        // A cluster also gives up a cache or an available namespace if its source has a strong one of that name.
        let covered = if holder.settings.link().covers_cluster {
            self.namespaces().list()
        } else {
            vec![holder.clone()]
        };

        for info in covered {
            if self.has_keys(info.id).await? {
                return Err(failure(format!(
                    "namespace {} has keys, which a copy of {source} may replace: to discard them, add REPLACE",
                    info.name
                )));
            }
        }
        Ok(())
    }

    /// Executes `STANDBY SWITCH`.
    ///
    /// Exchanges the roles of this primary and its standby without losing a write, and waits until that is done.
    /// `is_forced` accepts that the standby of a cluster lacks the keys of namespaces that are not replicated.
    pub fn switch<'f>(
        &'f self,
        namespace: NamespaceId,
        standby: Option<&'f str>,
        is_forced: bool,
    ) -> Boxed<'f, Result<()>> {
        Box::pin(async move {
            let info = self.latest(namespace).await?;
            let link = info.settings.link();
            if link.role != Role::Primary {
                return Err(wrong_role(&info, "a switch begins at the primary"));
            }
            let to = chosen_standby(&info, standby)?;
            self.check_new_link(&info, to)?;
            if !is_forced && let Some(loss) = self.loss_of_switch(&info).await? {
                return Err(failure(format!("nothing was switched, because {loss}")));
            }
            let successor = self
                .check_successor(&info, to)
                .await?
                .map_err(|obstacle| failure(format!("nothing was switched, because {obstacle}")))?;

            // This role only begins the switch. The tasks of the two sides take the further steps.
            self.set_role(&info, Role::Pausing { to: to.clone(), successor }).await?;
            let after = self
                .wait_for_role(&info, |role| matches!(role, Role::Primary | Role::Standby { .. }))
                .await?;
            match after.settings.link().role {
                Role::Primary if after.id == info.id => {
                    Err(failure("the switch was given up with STANDBY PROMOTE"))
                }
                // The id has changed, so a standby within this cluster has replaced the namespace.
                Role::Primary => self.recreate_as_standby(&info, to).await.map_err(|error| {
                    failure(format!(
                        "the switch is complete, but {to} could not be recreated as a standby: {error}"
                    ))
                }),
                _ => Ok(()),
            }
        })
    }

    /// Checks whether the standby at `address` is ready to take over from the primary `info` in a switch. The inner result
    /// is the standby's origin (identity), or a sentence that says why it is not ready. The outer error means that the
    /// standby could not be asked, or is this namespace itself.
    pub(crate) async fn check_successor(
        &self,
        info: &NamespaceInfo,
        address: &str,
    ) -> Result<std::result::Result<u64, String>> {
        let other = self.describe_other(info, address).await?;
        let is_local = !is_remote(address);
        let members = self.members_of(info);
        let with_held_expiry = members.iter().find(|member| member.settings.expiry_held_since.is_some());

        let obstacle = match (&other.link.role, other.follows) {
            (Role::Standby { .. }, Some((point, _))) if !point.has_history_of(self.point(info, 0)) => {
                "does not follow this namespace".to_owned()
            }
            (Role::Standby { .. }, Some((_, lag_ms))) if lag_ms > SWITCH_LAG_MS_MAX => {
                format!("is {} s behind", lag_ms / 1000)
            }
            (Role::Standby { source }, _) if is_local != (*source == info.name) => {
                "must be named in the same form as its source".to_owned()
            }
            _ if database_number(address).is_some() => {
                "is a numbered database, which cannot give up its number".to_owned()
            }
            _ if self.node.namespace(address.as_bytes()).is_some_and(|id| id.id() < info.id.id()) => {
                "is older than this namespace: let it copy again, with STANDBY FOLLOW and REPLACE".to_owned()
            }
            _ if other.is_open == Some(true) && !self.server.is_open() => {
                "would serve all keys without a login: set `requirepass` there first".to_owned()
            }
            _ if !other.has_request_ids => {
                "is below cluster version 6, and would execute retried requests again: finalize its upgrade first".to_owned()
            }
            _ if with_held_expiry.is_some() => {
                let name = with_held_expiry.map_or("", |member| &member.name);
                format!("may lack the keys whose expiry is held in namespace {name}")
            }
            _ if is_local && !self.node.namespaces().is_map_known_to_replicas(&info.settings) => {
                "needs more running nodes".to_owned()
            }
            (Role::Standby { .. }, _) => return Ok(Ok(other.history.origin)),
            (role, _) => format!("has the role {}", role.name()),
        };
        Ok(Err(format!("{address} {obstacle}")))
    }

    /// After a switch within the cluster, creates the standby `name` with the settings of `old`, to allow switching back.
    async fn recreate_as_standby(&self, old: &NamespaceInfo, name: &str) -> Result<()> {
        let link = Some(Box::new(Link::default().next(Role::Copying {
            source: old.name.clone(),
            seen: self.point(old, 0),
            has_state: false,
        })));
        self.node
            .namespaces()
            .create(name, NamespaceSettings { link, history_ms: 0, ..old.settings.clone() })
            .await?;

        // The old id leads to the namespace that has replaced it. Only the link of a cluster records its caller.
        self.add(old.id, name, b"").await
    }

    /// Executes `STANDBY PROMOTE`: makes `namespace` a primary without asking the other side, and waits until it is one.
    /// A primary that has begun a switch gives it up. `is_forced` allows the promotion although the data is known to be
    /// outdated or incomplete.
    pub fn promote(&self, namespace: NamespaceId, is_forced: bool) -> Boxed<'_, Result<()>> {
        Box::pin(async move {
            let mut info = self.latest(namespace).await?;
            // This role ends soon, and needs nothing from the source.
            let is_installed = |role: &Role| !matches!(role, Role::Installing { .. });
            if !is_installed(&info.settings.link().role) {
                let waited = self.wait_for_role(&info, is_installed).await;
                info =
                    waited.map_err(|_| ErrorReply::new("TRYAGAIN the standby is installing a new copy"))?;
            }

            let link = info.settings.link();
            match (&link.role, self.position_of_standby(&info).await?) {
                (Role::Primary, _) => return Ok(()),
                // The promotion has begun already, so only wait for it.
                (Role::Promoting | Role::Replacing, _) => {}
                (Role::Standby { source } | Role::Copying { source, .. }, Some(position)) => {
                    self.refuse_if_local_source_remains(&info, source)?;
                    self.begin_promotion(&info, source, &position).await?;
                }
                (Role::Superseded { by, .. }, _) if !is_forced => {
                    let advice = format!(
                        "{by} has been promoted, and would lose its role and have to discard its writes since then. To do that, add FORCE"
                    );
                    return Err(wrong_role(&info, &advice));
                }
                // The higher term wins, and the standby may have taken the next one already, so skip that.
                (Role::Pausing { .. } | Role::HandingOver { .. } | Role::Superseded { .. }, _) => {
                    let term = self.new_term(link.term + 2);
                    self.set_link(&info, Link { term, ..link.next(Role::Primary) }).await?;
                }
                (Role::Copying { source, seen, .. }, _) if is_forced => {
                    self.refuse_if_local_source_remains(&info, source)?;
                    self.begin_forced_promotion(&info, source, seen.lineage).await?;
                }
                (Role::Rewinding { source, fork }, _) if is_forced => {
                    self.begin_forced_promotion(&info, source, fork.other.lineage).await?;
                }
                (Role::Rewinding { .. }, _) => {
                    let advice =
                        "wait until it has undone its changes, or add FORCE to keep those that are left";
                    return Err(wrong_role(&info, advice));
                }
                _ => {
                    let advice =
                        "it has no complete copy of its source. To accept writes all the same, add FORCE";
                    return Err(wrong_role(&info, advice));
                }
            }
            self.wait_for_role(&info, |role| *role == Role::Primary).await.map(drop)
        })
    }

    /// Fails if `source` is a namespace of this cluster that still has `standby`. Such a source has not been lost, so a
    /// promotion would leave two primaries.
    fn refuse_if_local_source_remains(&self, standby: &NamespaceInfo, source: &str) -> Result<()> {
        let Some(source) = self.node.namespaces().get(source.as_bytes()) else { return Ok(()) };
        if source.settings.link().standbys.contains_key(&standby.name) {
            return Err(wrong_role(standby, "at its source, use STANDBY SWITCH, or first STANDBY REMOVE"));
        }
        Ok(())
    }

    /// Executes `STANDBY REJOIN`: gives a superseded primary the role `Rewinding`, whose task discards the writes that
    /// the promoted standby (the successor) lacks, and then follows it.
    pub fn rejoin(&self, namespace: NamespaceId) -> Boxed<'_, Result<()>> {
        Box::pin(async move {
            let info = self.latest(namespace).await?;
            let Role::Superseded { by, fork } = &info.settings.link().role else {
                return Err(wrong_role(&info, "only a superseded primary can rejoin"));
            };
            // Nothing is discarded unless the successor still exists.
            if self.describe_other(&info, by).await?.history.lineage != fork.other.lineage {
                return Err(failure(format!("{by} is no longer the namespace that was promoted")));
            }
            self.set_role(&info, Role::Rewinding { source: by.clone(), fork: *fork }).await
        })
    }

    /// Waits until the namespace, or its replacement, has a later link whose role satisfies the predicate.
    async fn wait_for_role(
        &self,
        before: &NamespaceInfo,
        is_reached: fn(&Role) -> bool,
    ) -> Result<NamespaceInfo> {
        let namespaces = self.node.namespaces();
        let mut changes = namespaces.changes();
        let reached = async {
            loop {
                if let Some(info) = namespaces.by_id(self.node.current(before.id))
                    && info.settings.link().revision > before.settings.link().revision
                    && is_reached(&info.settings.link().role)
                {
                    return info;
                }
                _ = changes.changed().await;
            }
        };

        let late = |_| {
            ErrorReply::new(
                "UNKNOWN the change of roles has begun and continues by itself: see STANDBY STATUS",
            )
        };
        tokio::time::timeout(ROLE_WITHIN, reached).await.map_err(late)
    }
}
