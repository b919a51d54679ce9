//! Decides what `requirepass` and the users file change in the stored users.
//!
//! A node applies a setting, as a whole, if it differs both from what this node last read (its [`Record`]) and from what
//! the cluster last applied (the [`Origin`] of `default`). A node that has just joined cannot tell whether its settings are
//! newer than the cluster's, so they must agree with the cluster.

use super::origin::Origin;
use super::table::UserTable;
use super::user::{DEFAULT, User, hash};
use bytes::Bytes;
use kvorum_node::Text;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const OTHER_PASSWORD: &str = "`requirepass` is not the cluster's. Give this node the cluster's password, or first run \
     CONFIG SET requirepass at a node that serves";
const OTHER_FILE: &str = "the users file is not the cluster's. Give this node the cluster's file, or first give this file \
     to a node that serves and run ACL LOAD there";
const TWO_PASSWORDS: &str = "the line for `default` in the users file lacks the password in `requirepass`. Add it there, or \
     remove one of the two";

const WOULD_OPEN: &str = "the store restricts the user `default`, but the configuration does not, and each start has only the \
     configured users. Give `default` a password in the configuration, and add the other users, which ACL LIST shows if the store is \
     served with `kvorum --data`. To open the server, remove that password after one start";

/// Changes to users: the new rules by user name, or `None` to delete the user.
pub(crate) type Rows = BTreeMap<Text, Option<Text>>;

/// The rules of each user in a users file.
pub(crate) type FileUsers = BTreeMap<Bytes, Vec<u8>>;

/// The credentials in the settings of a node.
pub(crate) struct Configured {
    /// The hash of `requirepass`.
    pub(crate) password: Option<String>,
    pub(crate) users: Option<FileUsers>,
}

/// What decides whether a node may apply its credentials.
pub(crate) struct Reader {
    /// What the node last read. `None` if it has never reconciled its settings with the users.
    pub(crate) record: Option<Record>,
    /// Whether no other node can have applied newer settings: the node is standalone, or founds a cluster with its users.
    pub(crate) is_alone: bool,
    pub(crate) is_clustered: bool,
    /// Whether `default` may be stored without a password. That would open the nodes of earlier releases, which use their
    /// own `requirepass` until then.
    pub(crate) may_store_open_default: bool,
}

/// The hash of the password or of one user's rules.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    hash: String,
}

/// The credentials that a node last read from its settings. It is stored as JSON, to which release 0.5.0 added more fields.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    password: Option<Entry>,
    users: BTreeMap<Text, Entry>,
    /// Whether the last start has replaced all users with the configured ones, so that later changes were meant to end with
    /// the process.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_replaced_users: bool,
}

impl Record {
    /// Records `requirepass`, and the users file if there is one.
    pub(crate) fn note(&mut self, configured: &Configured) {
        self.has_replaced_users = false;
        self.password = configured.password.clone().map(|hash| Entry { hash });
        if let Some(users) = &configured.users {
            self.note_file(users);
        }
    }

    /// Like [`Record::note`], for `redis-server`, which replaces all users at each start.
    pub(crate) fn note_of_redis(&mut self, configured: &Configured) {
        self.note(configured);
        self.has_replaced_users = true;
    }

    pub(crate) fn note_file(&mut self, users: &FileUsers) {
        let entry = |(name, rules): (&Bytes, &Vec<u8>)| (Text(name.clone()), Entry { hash: hash(rules) });
        self.users = users.iter().map(entry).collect();
    }

    /// Returns whether the last start was that of `redis-server`, with a `requirepass`.
    pub(crate) fn has_password_of_redis(&self) -> bool {
        self.has_replaced_users && self.password.is_some()
    }

    fn password_hash(&self) -> Option<String> {
        self.password.as_ref().map(|entry| entry.hash.clone())
    }

    fn file_hash(&self) -> String {
        let mut text = Vec::new();
        for (name, entry) in &self.users {
            text.extend([&name.0[..], b" ", entry.hash.as_bytes(), b"\n"].concat());
        }
        hash(&text)
    }
}

/// Returns a hash of the users in a file, which comments and the order of its lines do not affect.
fn hash_of_file(users: &FileUsers) -> String {
    let mut record = Record::default();
    record.note_file(users);
    record.file_hash()
}

/// What a node does with `requirepass` or with its users file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    /// The cluster has this value, or has replaced it.
    Skip,
    /// The value is in effect, but the stored users do not say so yet.
    Note,
    Apply,
    /// The value may be outdated, so it must not contradict the stored users.
    Verify,
}

impl Reader {
    /// Chooses the step for a setting, from the hashes of its value `now`, of the value that this node has `recorded`, and
    /// of the one that was last `applied` to the stored users.
    fn step(&self, now: &str, recorded: Option<&str>, applied: Option<&str>) -> Step {
        let is_unchanged = recorded == Some(now);
        match applied {
            Some(applied) if applied == now => Step::Skip,
            None if is_unchanged => Step::Note,
            Some(_) if is_unchanged && !self.is_alone => Step::Skip,
            _ if self.record.is_some() || self.is_alone => Step::Apply,
            _ => Step::Verify,
        }
    }
}

/// The users as they are going to be stored.
struct Draft<'t> {
    table: &'t UserTable,
    /// The new rules of users of the file, or `None` for a deletion. `default` is not among them.
    file_users: BTreeMap<Bytes, Option<Vec<u8>>>,
    /// `None` if `default` is not stored, and so has all permissions and the node's `requirepass`.
    default: Option<User>,
    origin_of_default: Origin,
}

impl Draft<'_> {
    fn of(table: &UserTable) -> Draft<'_> {
        Draft {
            table,
            file_users: BTreeMap::new(),
            default: table.stored(DEFAULT).cloned(),
            origin_of_default: table.origin(DEFAULT),
        }
    }

    /// Gives the users of a file exactly its rules, and deletes those of the other users that `is_deleted` selects.
    /// `default` stays as it is if the file has no line for it: resetting it, as Redis does, would remove its password.
    fn load(&mut self, users: &FileUsers, is_deleted: impl Fn(&Bytes) -> bool) {
        for name in self.table.names().into_iter().filter(is_deleted) {
            self.file_users.insert(name, None);
        }
        for (name, rules) in users {
            self.file_users.insert(name.clone(), Some(rules.clone()));
        }

        if let Some(Some(rules)) = self.file_users.remove(DEFAULT) {
            self.default = Some(User::stored(&rules));
        }
        self.origin_of_default.file = Some(hash_of_file(users));
    }

    /// Notes which users come from a file, without changing their rules.
    fn note(&mut self, users: &FileUsers) {
        for name in users.keys().filter(|name| *name != DEFAULT) {
            self.file_users.insert(name.clone(), self.table.stored(name).map(User::text));
        }
        self.origin_of_default.file = Some(hash_of_file(users));
    }

    /// Fails if `default` lacks the password with this hash. Either of the two may be the one that was meant to be revoked.
    fn check_default_has(&self, password: &str) -> Result<(), String> {
        let lacks_it = self.default.as_ref().is_some_and(|line| line.on && !line.has_password_hash(password));
        if lacks_it { Err(TWO_PASSWORDS.to_owned()) } else { Ok(()) }
    }

    /// Returns the rows that differ from the stored ones.
    fn rows(&self) -> Rows {
        let default = (Bytes::from_static(DEFAULT), self.default.as_ref().map(User::text));
        let mut rows = Rows::new();
        for (name, rules) in self.file_users.clone().into_iter().chain([default]) {
            let origin = if name == DEFAULT { &self.origin_of_default } else { &Origin::FILE_USER };
            let new = rules.map(|rules| origin.added_to(&rules));
            let stored = self.table.stored(&name).map(|user| self.table.origin(&name).added_to(&user.text()));
            if new != stored {
                rows.insert(Text(name), new.map(|rules| Text(rules.into())));
            }
        }
        rows
    }
}

/// Returns the users whose rules `rows` change. The other rows only change the origin of their user.
pub(crate) fn changed_users(table: &UserTable, rows: &Rows) -> Rows {
    let mut changed = rows.clone();
    changed.retain(|name, rules| {
        let new = rules.as_ref().map(|rules| User::stored(&rules.0).text());
        new != table.stored(&name.0).map(User::text)
    });
    changed
}

/// Returns the changes of `ACL LOAD`, which replaces all users with those of a file. Fails if that would revoke the
/// `requirepass` with the hash `password`, because the file may have the one that it has replaced.
pub(crate) fn rows_of_load(
    table: &UserTable,
    users: &FileUsers,
    password: Option<&str>,
) -> Result<Rows, String> {
    let mut draft = Draft::of(table);
    draft.load(users, |_| true);

    if let Some(password) = password
        && table.stored(DEFAULT).is_none_or(|stored| stored.has_password_hash(password))
    {
        draft.check_default_has(password)?;
    }
    Ok(draft.rows())
}

/// Returns the changes that mark the users which `ACL SAVE` has written as those of the file, so that no node takes the
/// file for an edit.
pub(crate) fn rows_of_save(table: &UserTable, users: &FileUsers, may_store_open_default: bool) -> Rows {
    let mut draft = Draft::of(table);
    draft.note(users);

    let line = users.get(DEFAULT).map(|rules| User::stored(rules));
    draft.default = draft.default.or(line.filter(|line| may_store_open_default || !line.is_open()));
    draft.rows()
}

/// Returns whether the stored users were last given this file.
pub(crate) fn is_applied(table: &UserTable, users: &FileUsers) -> bool {
    table.origin(DEFAULT).file == Some(hash_of_file(users))
}

/// Returns the names of the settings in `record` that the cluster has replaced with other values.
pub(crate) fn replaced_settings(table: &UserTable, record: &Record, has_file: bool) -> Vec<String> {
    let applied = table.origin(DEFAULT);
    let mut settings = Vec::new();
    if let (Some(own), Some(applied)) = (record.password_hash(), applied.password)
        && own != applied
        && table.stored(DEFAULT).is_some_and(|user| !user.has_password_hash(&own))
    {
        settings.push("`requirepass`".to_owned());
    }

    if has_file && applied.file.is_some_and(|applied| applied != record.file_hash()) {
        settings.push("the users file".to_owned());
    }
    settings
}

impl Configured {
    /// Returns the changes that reconcile the stored users with these credentials. The error says why that is impossible,
    /// and what the operator can do.
    pub(crate) fn changes(&self, table: &UserTable, reader: &Reader) -> Result<Rows, String> {
        let mut draft = Draft::of(table);
        self.add_file(&mut draft, reader)?;
        self.add_password(&mut draft, reader)?;

        // `default` is open if it is stored so, or if it is not stored and there is no `requirepass`.
        let is_open = draft.default.as_ref().map_or(self.password.is_none(), User::is_open);
        if is_open && let Some(line) = self.protected_default() {
            draft.default = Some(line);
        }

        // The cluster needs a stored `default` to remember the file.
        if reader.is_clustered && reader.may_store_open_default && self.users.is_some() {
            draft.default.get_or_insert_with(|| User::with_all_rights(None));
        }
        Ok(draft.rows())
    }

    /// Returns the changes after which the users are exactly those of the configuration, as at a start of Redis. Fails if
    /// that would open a store whose users were meant to last, as they are with `kvorum` and were with release 0.5.0.
    pub(crate) fn replacement(&self, table: &UserTable, record: Option<&Record>) -> Result<Rows, String> {
        let mut draft = Draft::of(table);
        draft.default = None;
        draft.origin_of_default.password.clone_from(&self.password);
        draft.load(self.users.as_ref().unwrap_or(&FileUsers::new()), |_| true);

        let is_unrestricted = |user: &User| user.text() == User::with_all_rights(None).text();
        let opens_default = table.stored(DEFAULT).is_some_and(|stored| match &draft.default {
            Some(line) => line.is_open() && !stored.is_open(),
            None => self.password.is_none() && !is_unrestricted(stored),
        });
        if opens_default && !record.is_some_and(|record| record.has_replaced_users) {
            return Err(WOULD_OPEN.to_owned());
        }
        Ok(draft.rows())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.password.is_none() && self.users.is_none()
    }

    /// Returns whether these credentials forbid logins without a password.
    pub(crate) fn needs_password(&self) -> bool {
        self.password.is_some() || self.protected_default().is_some()
    }

    /// Returns the user `default` of the file, unless it needs no password.
    fn protected_default(&self) -> Option<User> {
        let line = User::stored(self.users.as_ref()?.get(DEFAULT)?);
        (!line.is_open()).then_some(line)
    }

    fn add_file(&self, draft: &mut Draft<'_>, reader: &Reader) -> Result<(), String> {
        let Some(users) = &self.users else { return Ok(()) };
        let table = draft.table;
        let applied = table.origin(DEFAULT).file;
        let recorded = reader.record.as_ref().map(Record::file_hash);

        let step = reader.step(&hash_of_file(users), recorded.as_deref(), applied.as_deref());
        match step {
            Step::Skip => return Ok(()),
            Step::Note => {
                draft.note(users);
                return Ok(());
            }
            Step::Apply | Step::Verify => {}
        }

        // A user lacks the mark of the file if release 0.5.0 has stored it, or if it has been deleted and created again.
        let former = reader.record.as_ref();
        let is_recorded =
            |name: &Bytes| former.is_some_and(|former| former.users.contains_key(&Text(name.clone())));
        draft.load(users, |name| table.origin(name).is_from_file || is_recorded(name));

        let changed = changed_users(table, &draft.rows());
        // Release 0.5.0 does not note its file, so until the upgrade is finalized, any stored user may come from one.
        let has_had_no_file = applied.is_none()
            && (reader.may_store_open_default || table.names().iter().all(|name| name == DEFAULT));
        let is_first_file = has_had_no_file && changed.keys().all(|name| table.stored(&name.0).is_none());
        if step == Step::Verify && !changed.is_empty() && !is_first_file {
            return Err(OTHER_FILE.to_owned());
        }

        match &self.password {
            Some(password) if changed.contains_key(&Text::of(DEFAULT)) => draft.check_default_has(password),
            _ => Ok(()),
        }
    }

    fn add_password(&self, draft: &mut Draft<'_>, reader: &Reader) -> Result<(), String> {
        let recorded = reader.record.as_ref().and_then(Record::password_hash);
        // Removing the setting must not open a cluster in which an earlier release has not stored the password.
        let is_unstored = reader.is_clustered && draft.default.is_none();
        let Some(password) = self.password.as_ref().or(recorded.as_ref().filter(|_| is_unstored)) else {
            return Ok(());
        };
        if is_unstored {
            draft.default = Some(User::with_all_rights(None));
        }

        // At a standalone node, `default` follows the setting by itself until it is stored.
        let Some(default) = &mut draft.default else { return Ok(()) };
        let step = reader.step(password, recorded.as_deref(), draft.origin_of_default.password.as_deref());
        if step == Step::Skip && !default.is_open() {
            return Ok(());
        }

        // If `default` has the password already, its others stay: an administrator is still moving clients to it.
        if (step != Step::Note || default.is_open()) && !default.has_password_hash(password) {
            let is_protected = draft.table.stored(DEFAULT).is_some_and(|stored| !stored.is_open());
            if step == Step::Verify && is_protected {
                return Err(OTHER_PASSWORD.to_owned());
            }
            default.set_password_hash(password);
        }
        draft.origin_of_default.password = Some(password.clone());
        Ok(())
    }
}

#[cfg(test)]
mod tests;
