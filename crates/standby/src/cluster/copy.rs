//! Copies all members of a cluster at one stamp.
//!
//! A standby that has a state keeps it meanwhile, so each member is built in a second namespace. Once all are complete,
//! they replace the members one by one. That has a role of its own, in which no client sees two states at once.

use super::catalog::{Catalog, CatalogEntry};
use super::definitions::OwnKeys;
use crate::concurrency::for_each;
use crate::copy::name_of_copy;
use crate::members::{MemberRecord, member_lost};
use crate::messages::{CopyPlace, Description, Request, to_json};
use crate::peer::Peer;
use crate::site::Result;
use crate::target::{Target, Write};
use crate::task::Task;
use kvorum_catalog::link::{Link, Point, Role};
use kvorum_node::{NamespaceInfo, reach};
use serde::{Deserialize, Serialize};

const PLAN: &str = "plan";

/// The state that is being copied.
#[derive(Serialize, Deserialize)]
struct Plan {
    /// The revision of this cluster's link for which the plan was made.
    revision: u64,
    /// The fields of the position after the copy.
    source: Point,
    current_ms: u64,
    term: u64,
    recoveries: u64,
    /// Each record has the id of the namespace in which its member is built.
    members: Vec<MemberRecord>,
    namespaces: Vec<CatalogEntry>,
}

impl Task<'_> {
    /// Copies all members of the source cluster at `address`, continuing the stored plan if there is one for this
    /// revision of the link, and then takes the role `Installing`. `seen` is the last known state of the source, and
    /// `has_state` is whether this cluster has an earlier complete copy to keep meanwhile.
    pub(crate) async fn copy_cluster(&self, address: &str, seen: Point, has_state: bool) -> Result<()> {
        let mut peer = self.peer(address)?;
        let source = peer.describe().await?;
        self.check_source(address, &source, seen)?;

        let mut target = self.claim().await?;
        let plan = match self.stored_plan().await?.filter(|plan| plan.revision == self.link().revision) {
            Some(plan) => plan,
            None => self.make_plan(&mut target, &mut peer, &source, has_state).await?,
        };

        if let Err(error) = self.copy_members(&mut target, &mut peer, &plan, &source).await {
            if self.must_begin_again(&error).await {
                // Erase the plan, so that the next attempt copies a newer state. The namespace is claimed again, because
                // the failed copy may have left `target` with a position that was not stored.
                self.claim().await?.commit(vec![Write::internal(PLAN, b"")]).await?;
            }
            return Err(error);
        }

        reach!("standby/copied");
        self.site.set_role(self.info, Role::Installing { source: address.to_owned(), seen }).await
    }

    async fn stored_plan(&self) -> Result<Option<Plan>> {
        Ok(serde_json::from_slice(&self.site.read_internal(self.info.id, PLAN).await?).ok())
    }

    /// Chooses the state of the source cluster to copy, and stores it as the plan. Also copies the libraries and users,
    /// and creates the namespace in which each member is built: a separate one if this cluster has a state to keep or the
    /// number of shards differs. Members are the namespaces whose keys the link replicates.
    async fn make_plan(
        &self,
        target: &mut Target<'_>,
        peer: &mut Peer<'_>,
        source: &Description,
        has_state: bool,
    ) -> Result<Plan> {
        let current_ms = self.site.node.now_ms();
        // With `closes`, the source lists all members at one stamp, which no later commit can get.
        let catalog: Catalog = peer.ask_json(Request::Catalog { closes: true }).await?;
        let mut roster = self.site.roster(self.info.id).await?;
        if target.position.source.lineage != source.history.lineage {
            // `others` lists the unreplicated namespaces, which are dropped once the source lacks them. Those of an
            // earlier source must stay: they may hold the only copy of their keys, and this source has not dropped them.
            roster.others.clear();
        }
        self.copy_code_and_users(target, &mut roster, peer, &catalog).await?;

        let mut members = Vec::new();
        for entry in &catalog.namespaces {
            let Some(point) = entry.member else { continue };
            let mut destination = self.site.provide_namespace(entry, OwnKeys::Keep).await?;
            if has_state || destination.settings.shards != entry.settings.shards {
                destination = self.namespace_for_copy(&destination, entry.settings.shards).await?;
            }
            members.push(MemberRecord {
                name: entry.name.clone(),
                id: destination.id.id(),
                source: point,
                fork: None,
            });
        }

        let plan = Plan {
            revision: self.link().revision,
            source: Point { stamp: catalog.barrier, ..source.history },
            current_ms,
            term: source.link.term,
            recoveries: self.link().recoveries,
            members,
            namespaces: catalog.namespaces,
        };
        target.position.copied_members = Some(0);
        target.position.copy = None;
        target.commit(vec![Write::internal(PLAN, &to_json(&plan)), roster.write()]).await.map(|()| plan)
    }

    /// Returns the namespace in which a member (replicated namespace) is built: the member itself or its temporary copy,
    /// whichever has the id in `record`. Fails with `HISTORYGONE` if neither has.
    fn destination(&self, record: &MemberRecord) -> Result<NamespaceInfo> {
        let namespaces = self.site.namespaces();
        let member = namespaces.get(record.name.as_bytes());
        let copy = member.as_ref().and_then(|member| namespaces.get(name_of_copy(member).as_bytes()));
        member
            .into_iter()
            .chain(copy)
            .find(|info| info.id.id() == record.id)
            .ok_or_else(|| member_lost(&record.name))
    }

    /// Copies the keys of the plan's members one after the other, continuing at the member and the key in the stored
    /// position.
    async fn copy_members(
        &self,
        target: &mut Target<'_>,
        peer: &mut Peer<'_>,
        plan: &Plan,
        source: &Description,
    ) -> Result<()> {
        while let Some(index) = target.position.copied_members
            && let Some(record) = plan.members.get(index)
        {
            // A crash after the last page of a member and before the next commit repeats that member.
            let namespace = self.destination(record)?.id;
            if target.position.copy.is_none() {
                // This member has not been begun yet, so start with an empty namespace.
                target.position.copy = Some(CopyPlace::default());
                target.commit_in(namespace, vec![Write::Flush]).await?;
            }

            self.site.raise_epochs_above(vec![namespace], source.epoch).await?;
            self.copy_keys(target, peer, namespace, record.source).await?;
            target.position.copied_members = Some(index + 1);
        }

        // A commit without writes stores only the position.
        target.commit(Vec::new()).await
    }

    /// Replaces the members by their complete copies, drops the members that the source does not have, and takes the role
    /// `Standby`. Returns to the role `Copying` instead if the plan or a copy has been lost, or this cluster has been
    /// recovered since.
    ///
    /// Members are the namespaces that the link replicates. `address` and `seen` are the source and its last known
    /// state.
    pub(crate) async fn install_cluster_copy(&self, address: &str, seen: Point) -> Result<()> {
        let mut target = self.claim().await?;
        let source = address.to_owned();

        // Only a disaster recovery of this cluster can have damaged the copies since they were complete.
        let is_intact = |plan: &Plan| {
            plan.recoveries == self.link().recoveries
                && plan.members.iter().all(|record| self.destination(record).is_ok())
        };
        let Some(plan) = self.stored_plan().await?.filter(is_intact) else {
            return self.site.set_role(self.info, Role::Copying { source, seen, has_state: false }).await;
        };

        let namespaces = self.site.namespaces();
        for record in &plan.members {
            // A member that has the record's id was built in place, or has been replaced already.
            let old = namespaces.get(record.name.as_bytes()).filter(|old| old.id.id() != record.id);
            if let Some(old) = old {
                namespaces.replace(&old, &self.destination(record)?, Link::default()).await?;
                reach!("standby/member-replaced");
            }
        }

        namespaces.refresh().await?;

        // A copy is built without a history, and a verification needs one from the first state on. Asking for the state
        // of a history starts it.
        let members =
            plan.members.iter().map(|record| self.site.namespace_of(record)).collect::<Result<Vec<_>>>()?;
        for_each(members, |member| self.site.node.history_activity(member.id)).await?;

        let mut roster = self.site.roster(self.info.id).await?;
        roster.members = plan.members.iter().map(|record| record.name.clone()).collect();
        roster.others.retain(|name| !roster.members.contains(name));
        roster.retired.clear();
        roster.fork_term = 0;
        for stale in namespaces.members().iter().filter(|info| !roster.members.contains(&info.name)) {
            self.site.drop_namespace(&stale.name).await?;
        }
        self.site.copy_other_namespaces(&plan.namespaces, &mut roster).await?;

        let position = &mut target.position;
        position.source = plan.source;
        position.current_ms = plan.current_ms;
        position.term = plan.term;
        position.recoveries = plan.recoveries;
        position.copied_members = None;
        target.commit(plan.members.iter().map(MemberRecord::write).chain([roster.write()]).collect()).await?;

        reach!("standby/copy-installed");
        self.site.set_role(self.info, Role::Standby { source }).await
    }
}
