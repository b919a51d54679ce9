//! The dry run of a switch or a promotion.

use crate::address::is_remote;
use crate::commands::chosen_standby;
use crate::site::{Result, Site, subject_of, text_of};
use kvorum_catalog::link::Role;
use kvorum_catalog::tasks::Boxed;
use kvorum_node::{NamespaceId, NamespaceInfo};

impl Site {
    /// Executes `STANDBY CHECK`: returns what would be missing or different after a switch at a primary, or after a
    /// promotion anywhere else.
    ///
    /// `holder` is the namespace that stores the link. At a primary, `standby` chooses the standby that would take over.
    pub fn check<'f>(
        &'f self,
        holder: NamespaceId,
        standby: Option<&'f str>,
    ) -> Boxed<'f, Result<Vec<String>>> {
        Box::pin(async move {
            let holder = self.latest(holder).await?;
            let link = holder.settings.link();
            let is_primary = link.role == Role::Primary;

            let mut findings = Vec::new();
            let other = if is_primary {
                let standby = chosen_standby(&holder, standby)?;
                if let Err(obstacle) = self.check_successor(&holder, standby).await? {
                    findings.push(format!("a switch would be refused, because {obstacle}"));
                }
                if let Some(loss) = self.loss_of_switch(&holder).await? {
                    findings.push(format!("a switch would be refused, because {loss}"));
                }
                Some(standby.as_str())
            } else {
                findings.push(self.loss_of_promotion(&holder).await?);
                link.role.source()
            };

            // Within one cluster, both sides have the same users and libraries.
            let Some(other) = other.filter(|other| is_remote(other)) else { return Ok(findings) };
            if !link.covers_cluster {
                findings.push(format!(
                    "the link covers only {}: users, function libraries, settings and other namespaces are not copied",
                    subject_of(&holder)
                ));
                return Ok(findings);
            }

            match self.compare_clusters(&holder, other, is_primary).await {
                Ok(differences) => findings.extend(differences),
                Err(error) => {
                    findings.push(format!("the two clusters cannot be compared: {}", text_of(&error)));
                    findings.extend(self.read_status(&holder).await?.notes);
                }
            }
            Ok(findings)
        })
    }

    /// Returns a sentence for the operator that says what would be lost if this side were promoted now.
    async fn loss_of_promotion(&self, holder: &NamespaceInfo) -> Result<String> {
        let status = self.read_status(holder).await?;
        let time = status.complete_until.unwrap_or_else(|| "an unknown time".to_owned());
        Ok(match (&holder.settings.link().role, status.lag_seconds) {
            (Role::Superseded { by, .. }, _) => {
                format!("all writes that {by} has accepted since its promotion would be missing")
            }
            (_, Some(lag)) => {
                format!("the source's writes after {time} may be missing: the lag is {lag:.1} s")
            }
            (role, None) if role.is_primary_or_switching() => {
                "the switch that has begun would be given up".to_owned()
            }
            (_, None) => format!("{} has no complete copy of its source", subject_of(holder)),
        })
    }
}
