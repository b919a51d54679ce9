//! The role and the lag of a namespace, which every node reads from the namespace itself.

use crate::site::{Result, Site, text_of};
use crate::task::{ERROR, error_prefix};
use kvorum_catalog::link::{Point, Role};
use kvorum_catalog::tasks::{Boxed, join};
use kvorum_history::{Position, Stamp, time_text};
use kvorum_node::{LinkStatus, NamespaceId, NamespaceInfo};
use std::time::Duration;

fn time_of(point: Point) -> String {
    time_text(Stamp(point.stamp).time_ms())
}

impl Site {
    /// Executes `STANDBY STATUS`.
    pub fn status(&self, namespace: NamespaceId) -> Boxed<'_, Result<LinkStatus>> {
        Box::pin(async move { self.read_status(&self.latest(namespace).await?).await })
    }

    fn status_of_role(&self, info: &NamespaceInfo) -> LinkStatus {
        let link = info.settings.link();
        let (until, unreplicated) = match link.role {
            Role::Primary => (link.fork.map(|fork| fork.other), None),
            Role::Superseded { fork, .. } => (Some(fork.own), Some(Position::end_of(Stamp(fork.own.stamp)))),
            _ => (None, None),
        };
        LinkStatus {
            namespace: info.name.clone(),
            role: link.role.name(),
            source: link.role.source().map(str::to_owned),
            standbys: link.standbys.keys().cloned().collect(),
            complete_until: until.filter(|point| point.stamp > 0).map(time_of),
            unreplicated_after: unreplicated.map(self.node.cursors_of(info.id)),
            ..LinkStatus::default()
        }
    }

    async fn read_status(&self, info: &NamespaceInfo) -> Result<LinkStatus> {
        let (mut status, link) = (self.status_of_role(info), info.settings.link());
        if link.is_active() {
            let error = String::from_utf8_lossy(&self.read_internal(info.id, ERROR).await?)
                .replace(char::is_control, " ");
            status.error = error.strip_prefix(&error_prefix(link)).map(str::to_owned);
        }
        if let Some(position) = self.position_of_standby(info).await? {
            status.lag_seconds = Some(position.lag_ms(&self.node) as f64 / 1000.0);
            status.complete_until = Some(time_of(position.source));
        }
        Ok(status)
    }

    /// Updates the states that the node's problems and metrics show. The previous update began `elapsed` earlier.
    pub(crate) async fn update_statuses(&self, namespaces: &[NamespaceInfo], elapsed: Duration) {
        let (earlier, mut reads) = (&self.node.links(), Vec::<Boxed<'_, _>>::new());
        for info in namespaces.iter().filter(|info| !matches!(info.settings.link().role, Role::Copy { .. })) {
            reads.push(Box::pin(async move {
                self.read_status(info).await.unwrap_or_else(|error| {
                    let lag = earlier
                        .iter()
                        .find(|status| status.namespace == info.name)
                        .and_then(|status| status.lag_seconds);
                    let lag_seconds = lag.map(|lag| lag + elapsed.as_secs_f64());
                    LinkStatus {
                        lag_seconds,
                        error: Some(text_of(&error).to_owned()),
                        ..self.status_of_role(info)
                    }
                })
            }));
        }
        self.node.set_links(join(reads).await);
    }
}
