//! The commands of an operator. Each checks its preconditions and stores a role, whose task does the rest.

use crate::address::is_remote;
use crate::messages::Description;
use crate::peer::Peer;
use crate::site::{Result, Site, failure};
use crate::watch::last_fork;
use kvorum_catalog::link::{Access, Link, Role};
use kvorum_catalog::namespace::database_number;
use kvorum_catalog::tasks::Boxed;
use kvorum_model::{ErrorReply, Reply};
use kvorum_node::{NamespaceId, NamespaceInfo, NamespaceSettings};
use std::time::Duration;

/// The history that a source gets if it has none.
const HISTORY_MS_DEFAULT: u64 = 3_600_000;
/// The lag beyond which a switch is refused, because writes would stop for about as long.
const SWITCH_LAG_MS_MAX: u64 = 5_000;
const ROLE_WITHIN: Duration = Duration::from_secs(30);

fn wrong_role(info: &NamespaceInfo, advice: &str) -> ErrorReply {
    failure(format!("namespace {} has the role {}: {advice}", info.name, info.settings.link().role.name()))
}

fn not_registered(info: &NamespaceInfo) -> ErrorReply {
    match &Vec::from_iter(info.settings.link().standbys.keys().cloned())[..] {
        [] => failure(format!("namespace {} has no standby", info.name)),
        all => failure(format!("name one of the standbys of namespace {}: {}", info.name, all.join(" "))),
    }
}

/// Removes the standby with this address or lineage from a link. Fails if the link would get a second remote or a second
/// local standby, because that one would not learn of a promotion between the other two.
fn make_room(link: &mut Link, address: &str, lineage: u64) -> Result<()> {
    link.standbys.retain(|known, its_lineage| known != address && *its_lineage != lineage);
    link.standbys.keys().find(|known| is_remote(known) == is_remote(address)).map_or(Ok(()), |known| {
        Err(failure(format!(
            "a namespace can be linked with one in another cluster and one in its own: first remove {known}"
        )))
    })
}

impl Site {
    async fn describe_other(&self, info: &NamespaceInfo, address: &str) -> Result<Description> {
        let other = Peer::new(self, info.id, address)?.describe().await?;
        if other.history.origin == self.node.origin(info.id) {
            return Err(failure(
                "a namespace cannot be its own standby, nor that of a copied data directory",
            ));
        }
        Ok(other)
    }

    /// Executes `STANDBY ADD`.
    pub fn add<'f>(&'f self, namespace: NamespaceId, standby: &'f str) -> Boxed<'f, Result<()>> {
        Box::pin(async move {
            let info = self.latest(namespace).await?;
            // Test the connection now: after a disaster, this namespace needs it to learn that it has been superseded.
            let other = self.describe_other(&info, standby).await?;
            let (known, lineage) = (info.settings.link(), other.history.lineage);
            let mut link = known.next(match known.role {
                Role::Primary => Role::Primary,
                Role::Superseded { fork, .. } if fork.other.lineage == lineage => {
                    Role::Superseded { by: standby.to_owned(), fork }
                }
                _ => return Err(wrong_role(&info, "standbys are added at a primary")),
            });
            if !known.has_standby(lineage) && last_fork(self.point(&info, 0), known, &other).is_none() {
                // Adopt the standby's term, so that its earlier promotions do not supersede this namespace.
                link.term = link.term.max(other.link.term);
            }
            make_room(&mut link, standby, lineage)?;
            link.standbys.insert(standby.to_owned(), lineage);
            Ok(self.node.namespaces().set_link(&info, link, HISTORY_MS_DEFAULT).await?)
        })
    }

    /// Executes `STANDBY REMOVE`.
    pub fn remove<'f>(&'f self, namespace: NamespaceId, standby: &'f str) -> Boxed<'f, Result<()>> {
        Box::pin(async move {
            let info = self.latest(namespace).await?;
            let mut link = info.settings.link().next(info.settings.link().role.clone());
            if link.role.access().delays_writes() {
                return Err(wrong_role(&info, "wait for the end of the switch"));
            }
            link.standbys.remove(standby).ok_or_else(|| not_registered(&info))?;
            self.set_link(&info, link).await
        })
    }

    /// Executes `STANDBY FOLLOW`.
    pub fn follow<'f>(
        &'f self,
        namespace: NamespaceId,
        source: &'f str,
        may_replace: bool,
    ) -> Boxed<'f, Result<()>> {
        Box::pin(async move {
            let info = self.latest(namespace).await?;
            let (other, position) =
                (self.describe_other(&info, source).await?, self.position_of_standby(&info).await?);
            let lineage = self.point(&info, 0).lineage;
            if other.follows.is_some_and(|(point, _)| point.lineage == lineage) {
                return Err(failure(format!(
                    "{source} follows this namespace: exchange their roles with STANDBY SWITCH"
                )));
            } else if !other.link.has_standby(lineage) {
                return Err(failure(format!("register this standby at {source} first, with STANDBY ADD")));
            }
            let copying = Role::Copying {
                source: source.to_owned(),
                seen: other.history,
                has_state: position.is_some(),
            };
            let role = match &info.settings.link().role {
                role if role.access().delays_writes() || matches!(role, Role::Copy { .. }) => {
                    return Err(wrong_role(&info, "it cannot follow now"));
                }
                role if may_replace || role.access() == Access::Loading => copying,
                _ if position.is_some_and(|position| position.source.has_history_of(other.history)) => {
                    Role::Standby { source: source.to_owned() }
                }
                _ if self.transact(info.id, &[vec![b"RANDOMKEY"]]).await? == [Reply::Nil] => copying,
                _ => {
                    return Err(failure(format!(
                        "namespace {} has keys, which a copy of {source} would replace: to discard them, add REPLACE",
                        info.name
                    )));
                }
            };
            let mut link = info.settings.link().next(role);
            make_room(&mut link, source, other.history.lineage)?;
            self.set_link(&info, link).await
        })
    }

    /// Executes `STANDBY SWITCH`.
    pub fn switch<'f>(&'f self, namespace: NamespaceId, standby: Option<&'f str>) -> Boxed<'f, Result<()>> {
        Box::pin(async move {
            let info = self.latest(namespace).await?;
            let link = info.settings.link();
            if link.role != Role::Primary {
                return Err(wrong_role(&info, "a switch begins at the primary"));
            }
            let is_chosen =
                |known: &&String| standby.map_or(link.standbys.len() == 1, |standby| standby == *known);
            let to = link.standbys.keys().find(is_chosen).ok_or_else(|| not_registered(&info))?;
            let successor = self.check_successor(&info, to).await?;
            self.set_role(&info, Role::Pausing { to: to.clone(), successor }).await?;
            let after = self
                .wait_for_role(&info, |role| matches!(role, Role::Primary | Role::Standby { .. }))
                .await?;
            match after.settings.link().role {
                Role::Primary if after.id == info.id => {
                    Err(failure("the switch was given up with STANDBY PROMOTE"))
                }
                Role::Primary => self.recreate_as_standby(&info, to).await.map_err(|error| {
                    failure(format!(
                        "the switch is complete, but {to} could not be recreated as a standby: {error}"
                    ))
                }),
                _ => Ok(()),
            }
        })
    }

    /// Returns the origin of a standby that is ready to take over.
    async fn check_successor(&self, info: &NamespaceInfo, address: &str) -> Result<u64> {
        let other = self.describe_other(info, address).await?;
        let is_local = !is_remote(address);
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
            _ if info.settings.expiry_held_since.is_some() => {
                "may lack the keys whose expiry is held".to_owned()
            }
            _ if is_local && !self.node.namespaces().is_map_known_to_replicas(&info.settings) => {
                "needs more running nodes".to_owned()
            }
            (Role::Standby { .. }, _) => return Ok(other.history.origin),
            (role, _) => format!("has the role {}", role.name()),
        };
        Err(failure(format!("nothing was switched, because {address} {obstacle}")))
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
        self.add(old.id, name).await
    }

    /// Executes `STANDBY PROMOTE`.
    pub fn promote(&self, namespace: NamespaceId) -> Boxed<'_, Result<()>> {
        Box::pin(async move {
            let info = self.latest(namespace).await?;
            let link = info.settings.link();
            match (&link.role, self.position_of_standby(&info).await?) {
                (Role::Primary, _) => return Ok(()),
                (Role::Promoting | Role::Replacing, _) => {}
                (Role::Standby { source } | Role::Copying { source, .. }, Some(position)) => {
                    let local_source = self.node.namespaces().get(source.as_bytes());
                    if local_source
                        .is_some_and(|known| known.settings.link().standbys.contains_key(&info.name))
                    {
                        return Err(wrong_role(
                            &info,
                            "at its source, use STANDBY SWITCH, or first STANDBY REMOVE",
                        ));
                    }
                    self.begin_promotion(&info, source, &position).await?;
                }
                // The standby may have taken the next term already.
                (Role::Pausing { .. } | Role::HandingOver { .. } | Role::Superseded { .. }, _) => {
                    self.set_link(
                        &info,
                        Link { term: self.new_term(link.term + 2), ..link.next(Role::Primary) },
                    )
                    .await?;
                }
                _ => {
                    return Err(wrong_role(
                        &info,
                        "it has no complete copy of its source. NAMESPACE DROP gives up the copy, and deletes all keys",
                    ));
                }
            }
            self.wait_for_role(&info, |role| *role == Role::Primary).await.map(drop)
        })
    }

    /// Executes `STANDBY REJOIN`.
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
