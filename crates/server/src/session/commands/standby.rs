//! `STANDBY`.

use crate::acl::KeyVisibility;
use crate::acl::Namespace;
use crate::memory::Reservation;
use crate::session::Session;
use kvorum_model::{Args, ErrorReply, Reply, parse_u64, resolve};
use kvorum_node::{LinkStatus, NamespaceId};
use kvorum_standby::{ReadRequest, Site, Verification};
use std::time::Duration;

/// A subcommand that works on one link: that of the selected namespace, or that of the cluster.
#[derive(Clone, Copy)]
enum Action<'a> {
    Status,
    Check { standby: Option<&'a str> },
    Verify { cursor: Option<&'a [u8]> },
    Add { standby: &'a str },
    Remove { standby: Option<&'a str> },
    Follow { source: &'a str, may_replace: bool },
    Switch { standby: Option<&'a str>, is_forced: bool },
    Promote { is_forced: bool },
    Rejoin,
}

impl<'a> Action<'a> {
    /// Parses a subcommand of `STANDBY` with its arguments. Returns `None` for a syntax error.
    fn parse(words: &[&'a [u8]]) -> Option<Action<'a>> {
        let (name, rest) = words.split_first()?;
        // The outer `None` means that the argument is not UTF-8, and the inner one that there is no argument.
        let address = rest.first().map(|word| std::str::from_utf8(word)).transpose().ok();
        let is_last = |word: &str| rest.last().is_some_and(|last| last.eq_ignore_ascii_case(word.as_bytes()));

        Some(match (&name.to_ascii_lowercase()[..], rest.len()) {
            (b"status", 0) => Action::Status,
            (b"check", 0 | 1) => Action::Check { standby: address? },
            (b"verify", 0 | 1) => Action::Verify { cursor: rest.first().copied() },
            (b"add", 1) => Action::Add { standby: address?? },
            (b"remove", 0 | 1) => Action::Remove { standby: address? },
            (b"follow", 1) => Action::Follow { source: address??, may_replace: false },
            (b"follow", 2) if is_last("REPLACE") => Action::Follow { source: address??, may_replace: true },
            (b"switch", 1) if is_last("FORCE") => Action::Switch { standby: None, is_forced: true },
            (b"switch", 2) if is_last("FORCE") => Action::Switch { standby: address?, is_forced: true },
            (b"switch", 0 | 1) => Action::Switch { standby: address?, is_forced: false },
            (b"promote", 0) => Action::Promote { is_forced: false },
            (b"promote", 1) if is_last("FORCE") => Action::Promote { is_forced: true },
            (b"rejoin", 0) => Action::Rejoin,
            _ => return None,
        })
    }

    fn creates_link(self) -> bool {
        matches!(self, Action::Add { .. } | Action::Follow { .. })
    }
}

fn texts(texts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Reply {
    Reply::Array(texts.into_iter().map(|text| Reply::bulk(text.as_ref())).collect())
}

fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
}

fn text_or_nil(text: Option<String>) -> Reply {
    text.map_or(Reply::Nil, Reply::bulk)
}

/// Builds the reply to `STANDBY STATUS`, which describes the link between a source and its standbys.
fn describe(status: LinkStatus) -> Reply {
    map([
        ("role", Reply::text(status.role)),
        ("source", text_or_nil(status.source)),
        ("standbys", texts(status.standbys)),
        ("lag_seconds", status.lag_seconds.map_or(Reply::Nil, Reply::Double)),
        ("complete_until", text_or_nil(status.complete_until)),
        ("unreplicated_after", text_or_nil(status.unreplicated_after)),
        ("error", text_or_nil(status.error)),
        ("covers_cluster", Reply::Integer(status.covers_cluster.into())),
        ("notes", texts(status.notes)),
        ("term", Reply::Integer(status.term.try_into().unwrap_or(i64::MAX))),
    ])
}

fn describe_verification(verification: Verification) -> Reply {
    map([
        ("time", text_or_nil(verification.time)),
        ("namespace", text_or_nil(verification.namespace)),
        ("keys", Reply::Integer(verification.keys.try_into().unwrap_or(i64::MAX))),
        ("different", texts(verification.different)),
        ("cursors", texts(verification.cursors)),
        ("dropped", Reply::Integer(verification.is_dropped.into())),
    ])
}

impl Session {
    /// Executes `STANDBY`, which manages asynchronous replication to another cluster. A standby sends `READ` and
    /// `USERS` to its source; `CLUSTER` acts on the link of the whole cluster, and the other subcommands on that of the
    /// selected namespace. `gone` resolves when the client has disconnected.
    pub(crate) async fn standby(
        &mut self,
        args: Args<'_>,
        gone: impl Future<Output = ()>,
    ) -> Result<Reply, ErrorReply> {
        let site = self.shared.site();
        let spec = resolve(args)?;
        self.client.facts.lock().last_command = spec.name;

        let reply = match &args.at(1).to_ascii_lowercase()[..] {
            b"read" => Box::pin(self.read_for_standby(&site, args)).await,
            b"users" => self.users_for_standby(&site, args).await,
            b"wait" => self.wait_for_standby(&site, args, gone).await,
            b"cluster" => Box::pin(self.act_on_cluster(&site, args)).await,
            _ => Box::pin(self.act_on_namespace(&site, args)).await,
        };
        // Reload the permissions, so that the following commands of the same input get those from after the wait.
        self.settings();
        reply
    }

    /// Executes a `STANDBY` subcommand on the link of the selected namespace. Except for `STATUS`, it is refused if it
    /// can only have been meant for the link of the whole cluster. A link is the relation between a source and the
    /// standby that asynchronously follows it.
    async fn act_on_namespace(&mut self, site: &Site, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let action = Action::parse(args.from(1)).ok_or_else(ErrorReply::syntax)?;
        if matches!(action, Action::Verify { .. }) {
            // Its reply names the keys that differ.
            let in_all_namespaces = false;
            self.check_reads_all_keys(args, in_all_namespaces)?;
        }
        if !matches!(action, Action::Status) {
            site.check_is_own_link(self.namespace, action.creates_link()).await?;
        }
        self.act(site, self.namespace, action, args).await
    }

    /// Executes `STANDBY CLUSTER …` on the link of the whole cluster, which a namespace of its own holds. `ADD` and
    /// `FOLLOW` create that namespace if necessary, and drop it again if they have definitely failed. A link is the
    /// relation between a source and the standby that asynchronously follows it.
    async fn act_on_cluster(&mut self, site: &Site, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let action = Action::parse(args.from(2)).ok_or_else(ErrorReply::syntax)?;
        if let Some(holder) = site.cluster_holder().await? {
            return self.act(site, holder, action, args).await;
        }

        // The cluster has no link yet, so it is a primary without standbys.
        if matches!(action, Action::Status) {
            return Ok(describe(LinkStatus {
                role: "primary",
                covers_cluster: true,
                ..LinkStatus::default()
            }));
        } else if !action.creates_link() {
            return Err(ErrorReply::new(
                "ERR this cluster has neither a standby nor a source: for the link of one namespace, name that namespace",
            ));
        }

        let reply = self.act(site, site.create_cluster_holder().await?, action, args).await;
        if reply.as_ref().is_err_and(|error| !error.is_unknown()) {
            site.drop_unused_cluster_holder().await;
        }
        reply
    }

    /// Executes a `STANDBY` subcommand on the link that the namespace `holder` stores. A change is audited if it has
    /// succeeded or its outcome is unknown. A link is the relation between a source and the standby that asynchronously
    /// follows it.
    async fn act(
        &self,
        site: &Site,
        holder: NamespaceId,
        action: Action<'_>,
        args: Args<'_>,
    ) -> Result<Reply, ErrorReply> {
        let caller = self.login.rights.user();

        let done = match action {
            Action::Status => {
                let mut status = site.status(holder).await?;
                // The notes name other namespaces, which a restricted user must not learn of.
                if !self.login.rights.may_observe_all(resolve(args)?.name) {
                    status.notes.clear();
                }
                return Ok(describe(status));
            }
            Action::Check { standby } => return site.check(holder, standby).await.map(texts),
            Action::Verify { cursor } => return site.verify(holder, cursor).await.map(describe_verification),
            Action::Add { standby } => site.add(holder, standby, caller).await,
            Action::Remove { standby } => site.remove(holder, standby).await,
            Action::Follow { source, may_replace } => site.follow(holder, source, may_replace, caller).await,
            Action::Switch { standby, is_forced } => site.switch(holder, standby, is_forced).await,
            Action::Promote { is_forced } => site.promote(holder, is_forced).await,
            Action::Rejoin => site.rejoin(holder).await,
        };

        if done.as_ref().err().is_none_or(ErrorReply::is_unknown) {
            let mut command = resolve(args)?.name.to_owned();
            if command == "standby|cluster" {
                command = format!("{command} {}", args.at(2).to_ascii_lowercase().escape_ascii());
            }
            let event = self.event("standby_changed").with("namespace", self.shared.name_of(holder));
            self.shared.audit.add(event.with("command", command));
        }
        done.map(|()| Reply::Ok)
    }

    /// Executes `STANDBY WAIT timeout [TERM term]`. Replies 1 once the standby has all writes that were acknowledged
    /// before. Replies 0 if the link has ended or has another term, at the timeout (0 means none), or when the client
    /// leaves or the server stops.
    async fn wait_for_standby(
        &self,
        site: &Site,
        args: Args<'_>,
        gone: impl Future<Output = ()>,
    ) -> Result<Reply, ErrorReply> {
        let timeout_ms = parse_u64(args.at(2))
            .ok_or_else(|| ErrorReply::new("ERR timeout is not an integer or out of range"))?;
        let term = match args.len() {
            3 => None,
            5 if args.at(3).eq_ignore_ascii_case(b"TERM") => {
                Some(parse_u64(args.at(4)).ok_or_else(ErrorReply::syntax)?)
            }
            _ => return Err(ErrorReply::syntax()),
        };

        let has_all = tokio::select! {
            biased;
            has_all = site.wait_for_standby(self.namespace, term) => has_all?,
            () = tokio::time::sleep(Duration::from_millis(timeout_ms)), if timeout_ms > 0 => false,
            () = gone => false,
            () = self.shared.shutdown.stopping() => false,
        };
        Ok(Reply::Integer(has_all.into()))
    }

    /// Executes `STANDBY READ`, with which a standby fetches data from this source. The user must be allowed to read
    /// all keys, both before and after the read.
    async fn read_for_standby(&mut self, site: &Site, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let request = ReadRequest::parse(args.at(2));
        let is_for_cluster = request.as_ref().is_ok_and(|request| request.is_for_cluster);
        self.check_reads_all_keys(args, is_for_cluster)?;

        let mut memory = Reservation::new(&self.shared.memory, self.client.account());
        let reply = site.read(self.namespace, request?, &mut self.standby_reads, &mut memory).await?;

        // Reload the permissions: the reply may have changes that were made after one was revoked.
        self.settings();
        self.check_reads_all_keys(args, is_for_cluster).map(|()| Reply::Bulk(reply))
    }

    async fn users_for_standby(&self, site: &Site, args: Args<'_>) -> Result<Reply, ErrorReply> {
        self.check_reads_all_keys(args, true)?;
        site.users().await.map(Reply::Bulk)
    }

    /// Fails with `NOPERM` unless the user may read, with the command in `args`, all keys of the selected namespace
    /// and, if `in_all_namespaces` is set, of all others.
    fn check_reads_all_keys(&self, args: Args<'_>, in_all_namespaces: bool) -> Result<(), ErrorReply> {
        let spec = resolve(args)?;
        if in_all_namespaces && !self.login.rights.may_read_everything(spec) {
            return Err(ErrorReply::new(
                "NOPERM the user of a standby cluster needs read access to all keys of all namespaces",
            ));
        }

        let namespace = Namespace { id: self.namespace, name: &|| self.shared.name_of(self.namespace) };
        match self.login.rights.visibility_under(spec, namespace, b"") {
            KeyVisibility::All => Ok(()),
            KeyVisibility::Some(_) => {
                Err(ErrorReply::new("NOPERM the user of a standby needs read access to all keys"))
            }
        }
    }
}
