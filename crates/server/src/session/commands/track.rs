//! `CLIENT TRACKING`, `CACHING`, `TRACKINGINFO`, `GETREDIR`.

use crate::clients::tracking_table::{Reader, Tracker};
use crate::session::Session;
use crate::session::tracking::{CachingMode, Options, Tracking};
use bytes::Bytes;
use kvorum_model::{Args, CommandSpec, ErrorReply, Flags, Reply, Run, SessionCommand, lookup};
use kvorum_node::{Mode, ReadMode, Request};
use std::sync::Arc;

impl Session {
    /// Executes `CLIENT TRACKING ON | OFF …`. The reply is sent once the other nodes know that they must
    /// notify this node of written keys.
    ///
    /// With tracking, the client gets an invalidation when a key that it has read is written or, with `BCAST`, any key
    /// with one of its prefixes. A repeated `ON` changes the options, and adds to the prefixes.
    pub(crate) async fn track(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let options = Options::parse(args.from(3))?;
        let redirect = match options.redirect {
            None => None,
            Some(id) => {
                let target = u64::try_from(id).ok().and_then(|id| self.shared.clients.find(id));
                let Some(target) = target else {
                    return Err(ErrorReply::new("ERR The client ID you want redirect to does not exist"));
                };
                Some(target)
            }
        };

        if args.at(2).eq_ignore_ascii_case(b"OFF") {
            self.tracking = None;
            self.client.facts.lock().tracking = None;
            return Ok(Reply::Ok);
        }
        if !args.at(2).eq_ignore_ascii_case(b"ON") {
            return Err(ErrorReply::syntax());
        }

        options.check(self.tracking.as_deref())?;
        let prefixes = if options.broadcast {
            let former = self.tracking.as_mut().and_then(|former| former.prefixes.take());
            let mut all = former.unwrap_or_default();
            all.extend(options.prefixes.iter().cloned());
            // The empty prefix matches all keys.
            if all.is_empty() {
                all.push(Bytes::new());
            }
            all.sort_unstable();
            Some(all)
        } else {
            None
        };

        let shared = Arc::clone(&self.shared);
        let client = Arc::clone(&self.client);
        let id = client.id;
        let no_loop = options.no_loop;
        let redirect_id = redirect.as_ref().map_or(0, |target| target.id);
        // The mode is recorded three times: for `CLIENT LIST`, in the table that sends invalidations, and in the
        // session.
        client.facts.lock().tracking = Some((options.broadcast, redirect_id));
        let tracker = Tracker { client, redirect: redirect.clone(), prefixes: prefixes.clone(), no_loop };
        shared.tracking_table.begin(&shared.node, tracker);

        let choice = match (options.opt_in, options.opt_out) {
            (true, _) => CachingMode::OptIn,
            (_, true) => CachingMode::OptOut,
            _ => CachingMode::All,
        };
        let node = shared.node.clone();

        if let Some(tracking) = &mut self.tracking {
            // Change the options in place: dropping the state would forget the keys that were read.
            tracking.redirect = redirect;
            tracking.prefixes = prefixes;
            tracking.choice = choice;
            tracking.no_loop = no_loop;
        } else {
            let tracking = Tracking {
                shared,
                id,
                redirect,
                choice,
                has_override: false,
                no_loop,
                reading: Vec::new(),
                prefixes,
            };
            self.tracking = Some(Box::new(tracking));
        }

        node.pubsub().known().await;
        Ok(Reply::Ok)
    }

    /// Executes `CLIENT CACHING YES | NO`, which reverses the default for the next command or transaction: `YES` has
    /// its keys tracked in the mode `OPTIN`, and `NO` leaves them untracked in the mode `OPTOUT`.
    pub(crate) fn set_caching(&mut self, word: &[u8]) -> Result<Reply, ErrorReply> {
        let tracking = self.tracking.as_mut().ok_or_else(|| {
            ErrorReply::new(
                "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT \
                 mode enabled",
            )
        })?;

        let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
        let (wanted, refusal) = if is(b"YES") {
            (
                CachingMode::OptIn,
                "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
            )
        } else if is(b"NO") {
            (
                CachingMode::OptOut,
                "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
            )
        } else {
            return Err(ErrorReply::syntax());
        };

        if tracking.choice != wanted {
            return Err(ErrorReply::new(refusal));
        }
        tracking.has_override = true;
        Ok(Reply::Ok)
    }

    /// Returns the reply to `CLIENT GETREDIR`: the id of the connection that gets this one's invalidations, 0 if they
    /// are not redirected, or -1 if tracking is off.
    pub(crate) fn redirect(&self) -> i64 {
        let Some(tracking) = &self.tracking else { return -1 };
        tracking.redirect.as_ref().map_or(0, |to| i64::try_from(to.id).unwrap_or(i64::MAX))
    }

    /// Returns the reply to `CLIENT TRACKINGINFO`: the options of the connection's client-side caching. It has prefixes
    /// only in broadcast mode, and `has_override` is set by `CLIENT CACHING`.
    pub(crate) fn tracking_info(&self) -> Reply {
        let mut flags = Vec::new();
        let mut prefixes = Vec::new();
        match &self.tracking {
            None => flags.push("off"),
            Some(tracking) => {
                flags.push("on");
                let mut add = |is_set: bool, flag| flags.extend(is_set.then_some(flag));
                add(tracking.prefixes.is_some(), "bcast");
                add(tracking.choice == CachingMode::OptIn, "optin");
                add(tracking.choice == CachingMode::OptIn && tracking.has_override, "caching-yes");
                add(tracking.choice == CachingMode::OptOut, "optout");
                add(tracking.choice == CachingMode::OptOut && tracking.has_override, "caching-no");
                add(tracking.no_loop, "noloop");
                add(tracking.redirect.as_ref().is_some_and(|to| to.is_closed()), "broken_redirect");
                prefixes.extend(tracking.prefixes.iter().flatten().cloned().map(Reply::Bulk));
            }
        }

        Reply::Map(vec![
            (Reply::text("flags"), Reply::Set(flags.into_iter().map(Reply::text).collect())),
            (Reply::text("redirect"), Reply::Integer(self.redirect())),
            (Reply::text("prefixes"), Reply::Array(prefixes)),
        ])
    }

    /// Confirms the keys that were just read to the tracking table, which invalidates again any that were
    /// written in the meantime. Must be called after the reads are executed.
    pub(crate) fn confirm_reads(&mut self) {
        if let Some(tracking) = &mut self.tracking
            && !tracking.reading.is_empty()
        {
            self.shared.tracking_table.confirm(tracking.id, std::mem::take(&mut tracking.reading));
        }
    }

    /// Whether the effect of an earlier `CLIENT CACHING` ends with this command. As in Redis, it outlasts
    /// other `CLIENT` commands and covers a whole transaction.
    pub(crate) fn ends_caching_override(&self, args: Args<'_>) -> bool {
        let is_caching = |sub: &CommandSpec| matches!(sub.run, Run::Session(SessionCommand::ClientCaching));
        self.tracking.as_ref().is_some_and(|tracking| tracking.has_override)
            && self.queue.is_none()
            && !lookup(args.name()).is_some_and(|spec| spec.subcommands.iter().any(is_caching))
    }

    /// Ends the effect of `CLIENT CACHING`.
    pub(crate) fn clear_caching_override(&mut self) {
        if let Some(tracking) = &mut self.tracking {
            tracking.has_override = false;
        }
    }

    /// Registers the keys that the client will cache after these requests. Must be called before the requests
    /// are executed. `follows_write` is whether invalidations for the client's earlier writes may still be
    /// unpublished.
    pub(crate) fn note_reads(&mut self, requests: &[Request<'_>], mut follows_write: bool) {
        let Some(tracking) = self.tracking.as_mut().filter(|tracking| tracking.registers_reads()) else {
            return;
        };

        for request in requests {
            follows_write |= request.spec.is_write();
            // A script may read any of the keys that it declares.
            if !request.spec.flags.has(Flags::READONLY) && !request.spec.runs_scripts() {
                continue;
            }

            let keys = || request.spec.keys_of(request.args);
            let consistency =
                self.shared.node.effective_consistency(request.namespace, &self.node.consistency);
            let reads_newest_value = request.namespace.mode() == Mode::Strong
                && consistency.is_ok_and(|consistency| consistency.read != Some(ReadMode::Stale));
            if reads_newest_value {
                self.shared.tracking_table.read(Reader { id: tracking.id, follows_write }, keys());
                // Over another connection, an invalidation can overtake the value. `confirm_reads` then repeats it.
                if tracking.redirect.is_some() {
                    tracking.reading.extend(keys().map(Bytes::copy_from_slice));
                }
            } else {
                // Invalidate the keys at once: this read may return an outdated value, and no later
                // invalidation would cover the write that it missed.
                self.shared.tracking_table.refuse(tracking.id, keys());
            }
        }
    }
}
