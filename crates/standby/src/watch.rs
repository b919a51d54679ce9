//! The task of a primary: it asks its standbys whether one of them has been promoted.

use crate::messages::Description;
use crate::site::{Result, failure};
use crate::task::Task;
use kvorum_catalog::link::{Fork, Link, Role};
use kvorum_catalog::tasks::{Boxed, first};
use kvorum_model::ErrorReply;
use kvorum_node::{is_mutated, reach};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

const ASK_EVERY: Duration = Duration::from_millis(500);
const ASK_IN_SWITCH_EVERY: Duration = Duration::from_millis(30);

impl Task<'_> {
    pub(crate) async fn watch(&self) -> Result<()> {
        let errors = Mutex::default();
        let mut all: Vec<Boxed<'_, _>> = Vec::new();
        for address in &self.link().standbys {
            all.push(Box::pin(self.watch_one(address, &errors)));
        }
        first(all).await
    }

    async fn watch_one<'a>(
        &self,
        address: &'a str,
        errors: &Mutex<BTreeMap<&'a str, Option<ErrorReply>>>,
    ) -> Result<()> {
        let (mut peer, own) = (self.peer(address)?, self.site.point(self.info, 0));
        let pause = if self.link().role == Role::Primary { ASK_EVERY } else { ASK_IN_SWITCH_EVERY };
        loop {
            let other = peer.describe().await;
            if let Ok(other) = &other
                && let Some(fork) = self.fork_if_superseded(other)
            {
                reach!("standby/superseded");
                let role = Role::Superseded { by: address.to_owned(), fork };
                return self
                    .site
                    .set_link(self.info, Link { term: other.link.term, ..self.link().next(role) })
                    .await;
            }
            let checked = other.and_then(|other| match (other.link.role, other.follows) {
                (Role::Primary, _) => {
                    Err(failure(format!("{address} accepts writes instead of following this namespace")))
                }
                (Role::Superseded { .. }, _) => {
                    Err(failure(format!("{address} has not rejoined as a standby yet")))
                }
                (Role::Standby { .. }, Some((point, _))) if point.lineage != own.lineage => {
                    Err(failure(format!("{address} follows another namespace")))
                }
                _ => Ok(()),
            });
            errors.lock().insert(address, checked.err());
            let error = errors.lock().values().find_map(Clone::clone);
            self.report(error.as_ref()).await;
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns the last state that both namespaces had, if `other` is a primary that takes precedence over this one.
    fn fork_if_superseded(&self, other: &Description) -> Option<Fork> {
        let (own, link) = (self.site.point(self.info, 0), self.link());
        let takes_precedence = other.link.role == Role::Primary
            && (other.link.term, other.history.lineage) > (link.term, own.lineage);
        let forks = link.fork.into_iter().chain(other.link.fork.map(Fork::reversed));
        let common = forks
            .filter(|fork| (fork.own.lineage, fork.other.lineage) == (own.lineage, other.history.lineage));
        common
            .max_by_key(|fork| fork.term)
            .filter(|_| takes_precedence && !is_mutated!("old-primary-continues"))
    }
}
