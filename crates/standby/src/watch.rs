//! The task of a primary: it asks its standbys whether one of them has been promoted.

use crate::messages::Description;
use crate::site::{Result, failure};
use crate::task::Task;
use kvorum_catalog::link::{Fork, Link, Point, Role};
use kvorum_catalog::tasks::{Boxed, first};
use kvorum_model::ErrorReply;
use kvorum_node::{WriteDelay, has_test_mutation, reach};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

const ASK_EVERY: Duration = Duration::from_millis(500);
const ASK_IN_SWITCH_EVERY: Duration = Duration::from_millis(30);
const CONFIRM_WITHIN: Duration = Duration::from_secs(2);
const STEP_DOWN_WITHIN: Duration = Duration::from_secs(30);

impl Task<'_> {
    /// Polls all standbys of the link, and ends as soon as one of the polls does, usually by stepping down.
    pub(crate) async fn watch(&self) -> Result<()> {
        let errors = Mutex::default();
        let mut all: Vec<Boxed<'_, _>> = Vec::new();
        for address in self.link().standbys.keys() {
            all.push(Box::pin(self.watch_one(address, &errors)));
        }
        first(all).await
    }

    /// Polls the standby at `address` until it turns out to be a primary that supersedes this one, and then steps down.
    /// Meanwhile reports if it does not answer or does not follow. `errors` has the latest error of each standby of the
    /// link.
    async fn watch_one<'a>(
        &self,
        address: &'a str,
        errors: &Mutex<BTreeMap<&'a str, Option<ErrorReply>>>,
    ) -> Result<()> {
        let mut peer = self.peer(address)?;
        let own = self.site.point(self.info, 0);
        let pause = if self.link().role == Role::Primary { ASK_EVERY } else { ASK_IN_SWITCH_EVERY };

        loop {
            let other = peer.describe().await;
            if let Ok(other) = &other
                && let Some(fork) = self.fork_if_superseded(other)
            {
                return self.step_down(address, other, fork).await;
            }

            let checked = other.and_then(|other| match (other.link.role, other.follows) {
                (Role::Primary, _) => Err(failure(format!("{address} accepts writes instead of following"))),
                (Role::Superseded { .. }, _) => {
                    Err(failure(format!("{address} has not rejoined as a standby yet")))
                }
                (Role::Standby { .. }, Some((point, _))) if point.lineage != own.lineage => {
                    Err(failure(format!("{address} follows another namespace")))
                }
                _ => Ok(()),
            });

            // The task reports one error for all standbys, so a healthy one must not clear that of another.
            errors.lock().insert(address, checked.err());
            let error = errors.lock().values().find_map(Clone::clone);
            self.report(error.as_ref()).await;
            tokio::time::sleep(pause).await;
        }
    }

    /// Delays the writes at a node that has just started, until it has tried to ask the standby in another cluster. If
    /// that standby has been promoted, steps down before releasing `delay`, trying for at most `STEP_DOWN_WITHIN`. The
    /// result carries no information.
    pub(crate) async fn confirm_role(&self, address: &str, delay: WriteDelay) -> Option<()> {
        let other =
            tokio::time::timeout(CONFIRM_WITHIN, self.peer(address).ok()?.describe()).await.ok()?.ok()?;
        let fork = self.fork_if_superseded(&other)?;
        let step_down = async {
            // Try again until this node's own view of the link has changed.
            while self.site.node.namespaces().by_id(self.info.id)?.settings.link() == self.link() {
                _ = self.step_down(address, &other, fork).await;
                tokio::time::sleep(ASK_IN_SWITCH_EVERY).await;
            }
            Some(())
        };
        let result = tokio::time::timeout(STEP_DOWN_WITHIN, step_down).await;
        drop(delay);
        result.ok()?
    }

    async fn step_down(&self, address: &str, other: &Description, fork: Fork) -> Result<()> {
        reach!("standby/superseded");
        let role = Role::Superseded { by: address.to_owned(), fork };
        self.site.set_link(self.info, Link { term: other.link.term, ..self.link().next(role) }).await
    }

    /// Returns the last state that both namespaces had, if `other` is a primary that takes precedence over this one.
    fn fork_if_superseded(&self, other: &Description) -> Option<Fork> {
        let own = self.site.point(self.info, 0);
        let link = self.link();
        let term = other.link.term;
        // The higher term wins, and the lineage breaks a tie.
        let takes_precedence =
            other.link.role == Role::Primary && (term, other.history.lineage) > (link.term, own.lineage);
        // Without a recorded promotion, a registered standby with a higher term still wins, with an unknown common state.
        // That happens to a restored backup, which has no state in common with the standby of its original.
        let unknown = Fork { own: Point::default(), other: other.history, term };
        let is_standby_with_higher_term = term > link.term && link.has_standby(other.history.lineage);
        last_fork(own, link, other)
            .or(is_standby_with_higher_term.then_some(unknown))
            .filter(|_| takes_precedence && !has_test_mutation!("old-primary-continues"))
    }
}

/// Returns the last promotion by which one of two namespaces has taken over from the other.
pub(crate) fn last_fork(own: Point, link: &Link, other: &Description) -> Option<Fork> {
    let forks = link.fork.into_iter().chain(other.link.fork.map(Fork::reversed));
    forks
        .filter(|fork| (fork.own.lineage, fork.other.lineage) == (own.lineage, other.history.lineage))
        .max_by_key(|fork| fork.term)
}
