//! The `ACL` commands, which manage users.

use crate::acl::{self, Namespace, User, UserTable, has_short_password, is_valid_user_name, merge_selectors};
use crate::clients::{renewal, users_file};
use crate::session::Session;
use bytes::Bytes;
use kvorum_model::{Args, ErrorReply, Reply, SessionCommand, find, lookup, parse_i64, resolve};
use kvorum_node::Text;
use std::fmt::Write as _;

/// Longest password of `ACL GENPASS` in bits, and the default.
const PASSWORD_BITS_MAX: i64 = 4096;
const PASSWORD_BITS: i64 = 256;

impl Session {
    /// Executes an `ACL` subcommand that does not change users.
    pub(crate) fn acl(&mut self, command: SessionCommand, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let table = self.shared.acl.table();
        let bulks = |all: Vec<Bytes>| Reply::Array(all.into_iter().map(Reply::Bulk).collect());

        Ok(match command {
            SessionCommand::AclWhoAmI => Reply::Bulk(self.login.rights.user().clone()),
            SessionCommand::AclUsers => bulks(table.names()),
            SessionCommand::AclList => bulks(table.lines(&self.settings)),
            SessionCommand::AclLog => return self.shared.acl.log.answer(args),
            SessionCommand::AclGenPass => return new_password(args),
            SessionCommand::AclGetUser => {
                table.user(&self.settings, args.at(2)).map_or(Reply::Nil, |user| user.reply())
            }
            _ => return self.dry_run(&table, args),
        })
    }

    /// Executes `ACL DRYRUN user command [argument …]`, which checks whether a user may run a command in the selected
    /// namespace, without running it. The reply is `OK` or a text with the reason for the denial, which is not an
    /// error.
    fn dry_run(&self, table: &UserTable, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let shown = |word: &[u8]| String::from_utf8_lossy(word.get(..128).unwrap_or(word)).into_owned();
        let Some(rights) = table.rights(args.at(2)) else {
            return Err(ErrorReply::new(format!("ERR User '{}' not found", shown(args.at(2)))));
        };

        let args = Args::new(args.from(3));
        let is_known = match lookup(args.name()) {
            Some(spec) if !spec.subcommands.is_empty() => {
                let full_name = [args.name(), b"|", args.at(1)].concat();
                args.len() == 1 || find(&full_name).is_some()
            }
            found => found.is_some(),
        };
        if !is_known {
            return Err(ErrorReply::new(format!("ERR Command '{}' not found", shown(args.name()))));
        }

        let spec = resolve(args)?;
        let namespace = self.namespace;
        let name = || self.shared.name_of(namespace);
        Ok(match rights.check_on(&self.shared.node, spec, args, Namespace { id: namespace, name: &name }) {
            Ok(()) => Reply::Ok,
            Err(denied) => Reply::bulk(rights.explanation(spec, &denied)),
        })
    }

    /// Executes an `ACL` subcommand that changes users, or reads or writes the ACL file.
    pub(crate) async fn change_users(
        &mut self,
        command: SessionCommand,
        args: Args<'_>,
    ) -> Result<Reply, ErrorReply> {
        let changed = match command {
            SessionCommand::AclSetUser => self.set_user(args).await,
            SessionCommand::AclDelUser => self.delete_users(args.from(2)).await,
            _ => self.load_or_save(command).await,
        };

        // `settings` reloads the permissions, so that the change applies to the next command of the same input.
        self.settings();
        changed
    }

    /// `ACL SETUSER name [rule …]`.
    async fn set_user(&mut self, args: Args<'_>) -> Result<Reply, ErrorReply> {
        let name = args.at(2);
        if !is_valid_user_name(name) {
            return Err(ErrorReply::new("ERR Usernames can't contain spaces or null characters"));
        }

        let rules = merge_selectors(args.from(3).iter().copied()).map_err(|word| {
            let word = String::from_utf8_lossy(word);
            ErrorReply::new(format!("ERR Unmatched parenthesis in acl selector starting at '{word}'."))
        })?;

        self.set_rules(name, &rules).await?;
        if has_short_password(&rules) {
            let name = String::from_utf8_lossy(name);
            tracing::warn!(
                "the password of the user {name} is short: use ACL GENPASS to generate a strong one"
            );
        }
        Ok(Reply::Ok)
    }

    /// Adds ACL rules to those of a user, who is created if necessary, and stores the result. If the change takes this
    /// connection's own access away, the connection closes after its reply.
    pub(crate) async fn set_rules(&mut self, name: &[u8], rules: &[Vec<u8>]) -> Result<(), ErrorReply> {
        let settings = self.shared.settings();
        let change = |table: &UserTable| {
            let mut user: User = table.user(&settings, name).unwrap_or_default();
            user.apply_all(rules).map_err(|refused| {
                let rule = refused.rule;
                let why = refused.why.text();
                ErrorReply::new(format!("ERR Error in ACL SETUSER modifier '{rule}': {why}"))
            })?;
            if name == b"default" && user.limits.is_set() {
                return Err(ErrorReply::new(
                    "ERR a limit for the user default could lock out its administrators: create another user",
                ));
            }
            // The result is the users to store, each with its new rules, and a value for the caller.
            Ok(([(Text::of(name), Some(Text::of(&user.text())))].into(), ()))
        };

        self.client.postpone_acl_disconnect();
        let changed = renewal::change(&self.shared, change).await;
        self.closing |= self.client.take_acl_disconnect();

        let event = self.event("user_changed").with("object", name);
        self.shared.audit.add_unless_refused(event, changed.as_ref().err());
        changed
    }

    /// Executes `ACL DELUSER name …`, and returns how many of the users existed. A connection that deletes its own user
    /// closes after the reply.
    async fn delete_users(&mut self, names: &[&[u8]]) -> Result<Reply, ErrorReply> {
        if names.contains(&acl::DEFAULT) {
            return Err(ErrorReply::new("ERR The 'default' user cannot be removed"));
        }

        let deletes_own_user = names.iter().any(|name| self.login.rights.user() == *name);
        self.client.postpone_acl_disconnect();
        // A row without rules (`None`) deletes its user. The closure runs again if the users change concurrently.
        let deletion = renewal::change(&self.shared, |table| {
            let known = names.iter().filter(|name| table.rights(name).is_some());
            let rows: std::collections::BTreeMap<_, _> = known.map(|name| (Text::of(name), None)).collect();
            let deleted = rows.keys().map(|name| name.0.clone()).collect::<Vec<_>>();
            Ok((rows, deleted))
        });
        let deleted = deletion.await;
        self.closing |= self.client.take_acl_disconnect();

        let deleted = deleted.inspect_err(|error| {
            // It is not known which of the users existed, and unknown names must not be logged.
            self.shared.audit.add_unless_refused(self.event("user_deleted").with("object", "*"), Some(error));
        })?;
        self.closing |= deletes_own_user;

        for name in &deleted {
            self.shared.audit.add(self.event("user_deleted").with("object", name));
        }
        Ok(Reply::count(deleted.len()))
    }

    /// Executes `ACL LOAD`, which loads the users from the ACL file, or `ACL SAVE`, which writes them to it. If loading
    /// takes this connection's own access away, the connection closes only after its reply.
    async fn load_or_save(&mut self, command: SessionCommand) -> Result<Reply, ErrorReply> {
        let settings = self.shared.settings();
        if settings.has_users_in_configuration {
            return Err(ErrorReply::new(
                "ERR This Redis instance is not configured to use an ACL file. CONFIG REWRITE writes the users to its configuration file.",
            ));
        }

        let Some(file) = settings.users_file.clone() else {
            return Err(ErrorReply::new(
                "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via the ACL SETUSER command, which \
                 stores them, or to start the server with --users-file FILE.",
            ));
        };

        if command == SessionCommand::AclLoad {
            self.client.postpone_acl_disconnect();
            let loaded = users_file::load(&self.shared, &file).await;
            self.closing |= self.client.take_acl_disconnect();
            loaded.map_err(|error| ErrorReply::new(format!("ERR {error}")))?;
            self.shared.audit.add(self.event("user_changed").with("object", "*"));
            return Ok(Reply::Ok);
        }

        match users_file::save(&self.shared, &file).await {
            Ok(()) => Ok(Reply::Ok),
            Err(error) => {
                tracing::warn!("cannot write the users to the ACL file: {error}");
                let text = "ERR There was an error trying to save the ACLs. Please check the server logs for more information";
                Err(ErrorReply::new(text))
            }
        }
    }
}

/// Executes `ACL GENPASS [bits]`: returns a random password in hexadecimal, with the bits rounded up to whole digits.
fn new_password(args: Args<'_>) -> Result<Reply, ErrorReply> {
    let bits = match args.from(2) {
        [] => PASSWORD_BITS,
        [bits] => parse_i64(bits).ok_or_else(ErrorReply::not_an_integer)?,
        _ => return Err(ErrorReply::wrong_arity("acl|genpass")),
    };
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        return Err(ErrorReply::new(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to {PASSWORD_BITS_MAX}"
        )));
    }

    let digits = usize::try_from(bits).unwrap_or_default().div_ceil(4);
    let mut random = vec![0; digits.div_ceil(2)];
    getrandom::fill(&mut random)
        .map_err(|error| ErrorReply::new(format!("ERR cannot get random bytes from the system: {error}")))?;

    let mut password = String::with_capacity(digits + 1);
    for byte in random {
        // Writing to a `String` cannot fail.
        let _ = write!(password, "{byte:02x}");
    }
    password.truncate(digits);
    Ok(Reply::bulk(password))
}
