//! Decides what `requirepass` and the users file change in the stored users.
//!
//! Each node records the credentials that it last read from its settings. One that differs from the record has been
//! changed by the operator, and is applied. The others leave the stored users as `ACL` commands have made them.

use super::table::UserTable;
use super::user::{DEFAULT, User, hash};
use bytes::Bytes;
use kvorum_node::Text;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of removed lines that a record remembers.
const REMOVALS_MAX: usize = 1024;

/// Changes to users: the new rules by user name, or `None` to delete the user.
pub(crate) type Rows = BTreeMap<Text, Option<Text>>;

/// The rules of each user in a users file.
pub(crate) type FileUsers = BTreeMap<Bytes, Vec<u8>>;

/// The credentials in the settings of a node.
pub(crate) struct Configured {
    pub(crate) password: Option<String>,
    /// The value of `requirepass` that is in force, which `CONFIG SET` may have changed.
    pub(crate) running_password: Option<String>,
    /// `None` if there is no users file, or if it cannot be read.
    pub(crate) users: Option<FileUsers>,
}

/// The password, or one user of the file, as a node has last read it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    hash: String,
    /// The hashes of the passwords in a user's line, and whether it has the rule `on`.
    passwords: String,
    is_on: bool,
    /// The version of the users with which this node applied it, or 0 if it did not.
    applied_in: u64,
    /// The version of the stored users at which this node recorded this line of the users file. Edits of other lines
    /// do not change it. It is unused for the password.
    #[serde(default)]
    recorded_in: u64,
}

impl Entry {
    /// Creates the entry for a line of the users file with these rules.
    fn of_line(rules: &[u8], applied_in: u64, recorded_in: u64) -> Entry {
        let user = User::stored(rules);
        Entry {
            hash: hash(rules),
            passwords: user.password_hashes(),
            is_on: user.on,
            applied_in,
            recorded_in,
        }
    }
}

/// Whether the operator has edited one part of a user's line in the users file, such as its passwords.
enum Edit {
    Unchanged,
    Changed,
    /// The part differs from only one of the lines that the operator may have edited.
    Unknown,
}

impl Edit {
    /// `equalities` says for each of the possible former lines whether its part equals that of the new line.
    fn of(equalities: impl Iterator<Item = bool>) -> Edit {
        let equalities = Vec::from_iter(equalities);
        match (equalities.contains(&true), equalities.contains(&false)) {
            (true, false) => Edit::Unchanged,
            (true, true) => Edit::Unknown,
            (false, _) => Edit::Changed,
        }
    }
}

/// The credentials that a node has last read from its settings. It is stored and sent to other nodes as JSON.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The version of the users when the recorded lines of the file last changed, or were loaded or saved as a whole.
    version: u64,
    /// The same for the password. It is separate, because `ACL LOAD` and `ACL SAVE` do not read `requirepass`.
    /// `None` stands for `version`.
    #[serde(default)]
    password_version: Option<u64>,
    /// The version of the users when this node last loaded or saved its whole file, which then agreed with them.
    #[serde(default)]
    agreed_in: u64,
    password: Option<Entry>,
    users: BTreeMap<Text, Entry>,
    /// The users whose lines were removed, each with the version of the users at that time. The newest is last.
    removals: Vec<(Text, u64)>,
}

impl Record {
    /// Returns the hash of `requirepass`.
    pub(crate) fn password_hash(&self) -> Option<&str> {
        self.password.as_ref().map(|entry| entry.hash.as_str())
    }

    pub(crate) fn has_password(&self, password: Option<&str>) -> bool {
        self.password_hash() == password.map(|password| hash(password.as_bytes())).as_deref()
    }

    /// Returns whether exactly these users are recorded.
    pub(crate) fn has_users(&self, users: Option<&FileUsers>) -> bool {
        let recorded = self.users.iter().map(|(name, entry)| (&name.0, entry.hash.clone()));
        users.is_some_and(|users| recorded.eq(users.iter().map(|(name, rules)| (name, hash(rules)))))
    }

    /// Records the hash of `requirepass` if it has changed. `version` is the current version of the stored users, and
    /// `is_applied` says that this node has stored the password in it.
    pub(crate) fn note_password(&mut self, password: Option<&str>, version: u64, is_applied: bool) {
        if self.has_password(password) {
            return;
        }

        let applied_in = if is_applied { version } else { 0 };
        self.password = password.map(|password| Entry {
            hash: hash(password.as_bytes()),
            applied_in,
            ..Entry::default()
        });
        self.password_version = Some(version);
    }

    /// Records the users of the file. `is_applied` selects those that this node has stored, in this `version`. Lines
    /// that are unchanged keep their versions, and users whose lines are gone are remembered as
    /// removals.
    pub(crate) fn note_users(&mut self, users: &FileUsers, version: u64, is_applied: impl Fn(&Text) -> bool) {
        let mut entries = BTreeMap::new();
        for (name, rules) in users {
            let name = Text(name.clone());
            let hash = hash(rules);
            let entry = match self.users.get(&name) {
                Some(known) if known.hash == hash => known.clone(),
                _ if is_applied(&name) => Entry::of_line(rules, version, version),
                _ => Entry::of_line(rules, 0, version),
            };
            entries.insert(name, entry);
        }

        if entries != self.users {
            self.replace_lines(entries, version);
            self.set_version_of_lines(version);
        }
    }

    /// Replaces the recorded lines, and remembers those that are gone as removals in this `version`.
    fn replace_lines(&mut self, entries: BTreeMap<Text, Entry>, version: u64) {
        self.removals.retain(|(name, _)| !entries.contains_key(name));
        for name in self.users.keys().filter(|name| !entries.contains_key(*name)) {
            self.removals.push((name.clone(), version));
        }
        self.removals.drain(..self.removals.len().saturating_sub(REMOVALS_MAX));

        self.users = entries;
    }

    /// Records the users of a file that agrees with the stored users in this `version`, as after `ACL LOAD` or
    /// `ACL SAVE`. Even its unchanged lines are then newer than whatever the files of other nodes have changed before.
    pub(crate) fn note_whole_file(&mut self, users: &FileUsers, version: u64) {
        self.note_users(users, version, |_| true);
        self.agreed_in = version;

        for entry in self.users.values_mut() {
            entry.applied_in = version;
            entry.recorded_in = version;
        }
        self.set_version_of_lines(version);
    }

    fn set_version_of_lines(&mut self, version: u64) {
        // Without a version of its own, the password shares that of the lines. It must keep the old one.
        self.password_version.get_or_insert(self.version);
        self.version = version;
    }

    /// Returns whether `ACL SAVE` has written this line before any user was stored. Nothing else records a line then.
    fn was_saved_before_first_load(&self, name: &Text, rules: &[u8]) -> bool {
        self.version == 0 && self.users.get(name).is_some_and(|entry| entry.hash == hash(rules))
    }

    /// Records those changes of the users file that the stored users in `table` already have, so that this node does
    /// not apply them again.
    pub(crate) fn note_users_in_force(&mut self, users: &FileUsers, table: &UserTable) {
        // The removal of a user who is neither in the file nor stored is complete.
        let mut entries = self.users.clone();
        entries.retain(|name, _| users.contains_key(&name.0) || table.stored(&name.0).is_some());

        for (name, rules) in users {
            let name = Text(name.clone());
            let is_recorded = self.users.get(&name).is_some_and(|entry| entry.hash == hash(rules));
            if !is_recorded && table.stored(&name.0).is_some_and(|user| user.text() == *rules) {
                // The version 0 says that it was not this node that applied the line.
                entries.insert(name, Entry::of_line(rules, 0, table.version));
            }
        }

        self.replace_lines(entries, table.version);
    }

    /// Returns the rules that a changed line of the users file gives its user. The passwords and the state `on` or
    /// `off` of the `current` stored user stay, unless the line has changed in them. An edit of permissions therefore
    /// cannot undo a revocation by an `ACL` command.
    ///
    /// The operator has edited either the line that this record has, or one that another node has saved or applied since.
    /// If it is unknown which, the user gets only the access that both the line and the stored user allow, but keeps the
    /// stored passwords if the two have none in common.
    fn rules_to_store(&self, name: &Text, rules: &[u8], current: Option<&User>, others: &[Record]) -> Text {
        let of_others = others.iter().filter_map(|other| other.users.get(name));
        let recorded_in = self.version_of_line(name);
        let newer =
            of_others.filter(|entry| entry.applied_in > recorded_in).max_by_key(|entry| entry.applied_in);
        let former_lines = || self.users.get(name).into_iter().chain(newer);

        let mut user = User::stored(rules);
        let Some(current) = current else { return Text::of(&user.text()) };

        let passwords = user.password_hashes();
        match Edit::of(former_lines().map(|former| former.passwords == passwords)) {
            Edit::Unchanged => user.copy_passwords(current),
            Edit::Unknown => user.keep_common_passwords(current),
            Edit::Changed => {}
        }
        match Edit::of(former_lines().map(|former| former.is_on == user.on)) {
            Edit::Unchanged => user.on = current.on,
            Edit::Unknown => user.on &= current.on,
            Edit::Changed => {}
        }
        Text::of(&user.text())
    }

    /// Returns the version of the stored users at which this node recorded a user's line in the users file. For a user
    /// without a line, returns the last version in which the operator confirmed its absence, or 0.
    fn version_of_line(&self, name: &Text) -> u64 {
        if let Some(entry) = self.users.get(name) {
            return entry.recorded_in;
        }

        let removal = self.removals.iter().find(|(removed, _)| removed == name);
        let removed_in = removal.map_or(0, |(_, version)| *version);
        removed_in.max(self.agreed_in)
    }

    /// Returns whether a line of the users file must be applied.
    fn is_line_due(&self, name: &Text, rules: &[u8], others: &[Record]) -> bool {
        let of_others = others.iter().filter_map(|other| other.users.get(name));
        is_due(rules, self.users.get(name), self.version_of_line(name), of_others)
    }

    /// Returns whether `requirepass` must be applied.
    fn is_password_due(&self, password: &[u8], others: &[Record]) -> bool {
        let of_others = others.iter().filter_map(|other| other.password.as_ref());
        is_due(password, self.password.as_ref(), self.password_version.unwrap_or(self.version), of_others)
    }
}

/// Returns whether a credential of the settings must be applied: its `value` differs from the `own` entry, which is as of
/// `version`, and no other node has applied the same change in the meantime. Applying it again in a rolling restart would
/// undo the `ACL` commands since then.
fn is_due<'e>(
    value: &[u8],
    own: Option<&Entry>,
    version: u64,
    others: impl Iterator<Item = &'e Entry>,
) -> bool {
    let hash = hash(value);
    if own.is_some_and(|entry| entry.hash == hash) {
        return false;
    }

    let latest = others.max_by_key(|entry| entry.applied_in);
    !latest.is_some_and(|entry| entry.hash == hash && entry.applied_in > version)
}

impl Configured {
    /// Returns the changes that bring the stored users up to date, given the records of this node and of the others. A
    /// record holds the credentials that a node last read from its settings, so only what differs from `own` counts as
    /// changed. If no users have ever been stored, all users of the file are imported.
    pub(crate) fn changes(&self, table: &UserTable, own: Option<&Record>, others: &[Record]) -> Rows {
        let is_first_load = table.version == 0;
        let mut rows = Rows::new();
        for (name, rules) in self.users.iter().flatten() {
            let name = Text(name.clone());
            if is_first_load {
                // A line that `ACL SAVE` has written is no change by the operator.
                let mut records = own.into_iter().chain(others);
                if !records.any(|record| record.was_saved_before_first_load(&name, rules)) {
                    rows.insert(name, Some(Text::of(rules)));
                }
            } else if let Some(own) = own
                && own.is_line_due(&name, rules, others)
            {
                // The user `default` exists even while it is not stored.
                let implicit =
                    if name.0 == DEFAULT { self.implicit_default(own, others, rules) } else { None };
                let current = table.stored(&name.0).or(implicit.as_ref());
                let rules = own.rules_to_store(&name, rules, current, others);
                rows.insert(name, Some(rules));
            }
        }

        // A node without a record cannot tell whether its settings are newer than the stored users.
        let Some(own) = own else { return rows };
        // Removing `requirepass` must not leave `default` without a password if its line in the file has one.
        if let Some(rules) = self.line_that_replaces_password(table, own) {
            rows.entry(Text::of(DEFAULT)).or_insert(Some(rules));
        }
        if is_first_load {
            return rows;
        }

        // Delete the users whose lines have been removed from the file.
        for name in own.users.keys() {
            if name.0 != DEFAULT && self.is_removal_due(own, others, name) && table.stored(&name.0).is_some()
            {
                rows.insert(name.clone(), None);
            }
        }

        // Apply a change of `requirepass` to the user `default`. While it is not stored, it follows the setting by
        // itself.
        let name = Text::of(DEFAULT);
        let default = match rows.get(&name) {
            Some(Some(rules)) => Some(User::stored(&rules.0)),
            _ => table.stored(DEFAULT).cloned(),
        };
        if let Some(user) = default.and_then(|user| self.with_changed_password(user, own, others)) {
            rows.insert(name, Some(Text::of(&user.text())));
        }
        rows
    }

    /// Returns the user `default` as it is while it is not stored, for its passwords to replace those in `line`, its rules
    /// in the users file.
    ///
    /// The result is stored for the whole cluster, so a node without a password must not leave it open. It then gets the
    /// `requirepass` that this node has last recorded, or else that of another node. If there is none either, a line with
    /// passwords keeps them, and the result is `None`.
    fn implicit_default(&self, own: &Record, others: &[Record], line: &[u8]) -> Option<User> {
        if let Some(password) = self.running_password.as_ref().or(self.password.as_ref()) {
            return Some(User::with_all_rights(Some(password)));
        }

        let recorded_hash = own.password_hash().or_else(|| others.iter().find_map(Record::password_hash));
        match recorded_hash {
            Some(hash) => Some(User::stored(format!("on #{hash}").as_bytes())),
            None if User::stored(line).has_passwords() => None,
            None => Some(User::with_all_rights(None)),
        }
    }

    /// Returns the rules to store for `default` when `requirepass` has been removed from the settings while that user is
    /// not stored, and would therefore need no password any more. They are those of its line in the users file. Returns
    /// `None` in any other situation, and if there is no such line with a password.
    ///
    /// `own` has the credentials that this node last read from its settings. The line may be unchanged since then
    /// although the user is not stored, for example after `ACL SAVE`.
    fn line_that_replaces_password(&self, table: &UserTable, own: &Record) -> Option<Text> {
        let is_removed = self.password.is_none() && own.password.is_some();
        if !is_removed || !table.default_follows_settings() {
            return None;
        }

        let rules = self.users.as_ref()?.get(DEFAULT)?;
        let user = User::stored(rules);
        let last_hash = own.password_hash()?;
        if !user.has_passwords() {
            return None;
        }
        if user.has_password_hash(last_hash) {
            return Some(Text::of(rules));
        }

        // The line was saved before `requirepass` was changed, so its passwords have been revoked.
        let renewed = [rules.as_slice(), b" resetpass #", last_hash.as_bytes()].concat();
        Some(Text::of(&User::stored(&renewed).text()))
    }

    /// Returns whether the user's line was removed from this node's users file, and that change still has to be applied.
    /// It does not if another node has already applied the removal, and no node has applied a line for the user since.
    fn is_removal_due(&self, own: &Record, others: &[Record], name: &Text) -> bool {
        let is_absent = self.users.as_ref().is_some_and(|users| !users.contains_key(&name.0));
        if !is_absent || !own.users.contains_key(name) {
            return false;
        }

        let lines_of_others = others.iter().filter_map(|other| other.users.get(name));
        let last_applied = lines_of_others.map(|entry| entry.applied_in).max().unwrap_or(0);
        let last_line = last_applied.max(own.version_of_line(name));

        let mut removals = others.iter().flat_map(|other| &other.removals);
        !removals.any(|(removed, version)| removed == name && *version > last_line)
    }

    /// Returns the user `default` with the passwords that a change of the settings gives it, or `None` without a
    /// change. `own` and `others` are the credentials that this node and the other nodes last read from their settings.
    /// If `requirepass` is no longer set, its former value is removed from the user, unless it is the only password.
    fn with_changed_password(&self, mut user: User, own: &Record, others: &[Record]) -> Option<User> {
        let Some(password) = &self.password else {
            // The last password stays, so that one node with incomplete settings cannot open a whole cluster.
            user.remove_password(own.password_hash()?).ok()?;
            return user.has_passwords().then_some(user);
        };

        let password = password.as_bytes();
        // If the line for `default` has been removed from the users file, `requirepass` applies again.
        let has_lost_line = self.is_removal_due(own, others, &Text::of(DEFAULT));
        if !has_lost_line && !own.is_password_due(password, others) {
            return None;
        }

        // An administrator who has added the new password beside the old one is still moving clients to it.
        if has_lost_line || !user.has_password_hash(&hash(password)) {
            user.set_password(password);
        }
        Some(user)
    }
}
