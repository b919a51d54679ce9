//! Applies a merge patch, as RFC 7396 defines it.

use super::{Budget, Json};
use crate::error::Stop;
use foldhash::HashMap;

impl<'t> Json<'t> {
    /// Merges `patch` into this value, as RFC 7396 defines it. A member of the patch that is `null` removes the member
    /// with its name, and a patch that is not an object replaces the value. New members follow the existing ones.
    pub(crate) fn merge(&mut self, patch: &Json<'t>, budget: &Budget) -> Result<(), Stop> {
        let Json::Object(changes) = patch else {
            self.clone_from(patch);
            return Ok(());
        };
        let old_members = match std::mem::take(self) {
            Json::Object(members) => members,
            _ => Vec::new(),
        };
        budget.step(old_members.len() + changes.len())?;

        let mut unapplied: HashMap<&str, &Json<'t>> =
            changes.iter().map(|(name, change)| (&**name, change)).collect();
        let mut members = Vec::with_capacity(old_members.len());
        for (name, mut value) in old_members {
            match unapplied.remove(&*name) {
                Some(Json::Null) => continue,
                Some(change) => value.merge(change, budget)?,
                None => {}
            }
            members.push((name, value));
        }

        for (name, change) in changes {
            if *change != Json::Null && unapplied.contains_key(&**name) {
                // Merging instead of cloning drops the `null` members of nested objects.
                let mut value = Json::Null;
                value.merge(change, budget)?;
                members.push((name.clone(), value));
            }
        }

        *self = Json::Object(members);
        Ok(())
    }
}
