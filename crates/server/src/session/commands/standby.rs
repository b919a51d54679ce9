//! `STANDBY`.

use crate::acl::KeyVisibility;
use crate::acl::Namespace;
use crate::memory::Reservation;
use crate::session::Session;
use kvorum_model::{Args, ErrorReply, Reply, resolve};
use kvorum_node::LinkStatus;

fn describe(status: LinkStatus) -> Reply {
    let text = |text: Option<String>| text.map_or(Reply::Nil, Reply::bulk);
    let fields = [
        ("role", Reply::text(status.role)),
        ("source", text(status.source)),
        ("standbys", Reply::Array(status.standbys.into_iter().map(Reply::bulk).collect())),
        ("lag_seconds", status.lag_seconds.map_or(Reply::Nil, Reply::Double)),
        ("complete_until", text(status.complete_until)),
        ("unreplicated_after", text(status.unreplicated_after)),
        ("error", text(status.error)),
    ];
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
}

impl Session {
    pub(crate) async fn standby(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let (site, namespace, action) = (self.shared.site(), self.namespace, args.at(1).to_ascii_lowercase());
        let address = std::str::from_utf8(args.at(2)).map_err(|_| ErrorReply::syntax())?;
        let done = match (&action[..], args.from(2)) {
            (b"read", _) => return self.read_for_standby(args).await,
            (b"status", _) => return site.status(namespace).await.map(describe),
            (b"add", _) => site.add(namespace, address).await,
            (b"remove", _) => site.remove(namespace, address).await,
            (b"follow", [_]) => site.follow(namespace, address, false).await,
            (b"follow", [_, word]) if word.eq_ignore_ascii_case(b"REPLACE") => {
                site.follow(namespace, address, true).await
            }
            (b"switch", []) => site.switch(namespace, None).await,
            (b"switch", [_]) => site.switch(namespace, Some(address)).await,
            (b"promote", _) => site.promote(namespace).await,
            (b"rejoin", _) => site.rejoin(namespace).await,
            _ => Err(ErrorReply::syntax()),
        };
        if done.as_ref().err().is_none_or(|error| error.is_unknown()) {
            let event = self.event("standby_changed").with("namespace", self.shared.name_of(namespace));
            self.shared.audit.add(event.with("command", resolve(args)?.name));
        }
        done.map(|()| Reply::Ok)
    }

    async fn read_for_standby(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        self.check_reads_all_keys(args)?;
        let mut memory = Reservation::new(&self.shared.memory, self.client.account());
        let reply = self.shared.site().read(self.namespace, args.at(2), &mut memory).await?;
        // The reply may have changes that were made after a permission was revoked.
        self.settings();
        self.check_reads_all_keys(args).map(|()| Reply::Bulk(reply))
    }

    fn check_reads_all_keys(&self, args: Args<'_>) -> Result<(), ErrorReply> {
        let namespace = Namespace { id: self.namespace, name: &|| self.shared.name_of(self.namespace) };
        match self.login.rights.visibility_under(resolve(args)?, namespace, b"") {
            KeyVisibility::All => Ok(()),
            KeyVisibility::Some(_) => {
                Err(ErrorReply::new("NOPERM the user of a standby needs read access to all keys"))
            }
        }
    }
}
