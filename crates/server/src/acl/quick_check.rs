//! The fast path of the permission check. Most commands have one key, in argument 1, and name nothing else
//! that requires a permission.
//!
//! The key access of such a command is precomputed, so the check is one lookup in the user's commands and one
//! pass over the key patterns. The fast path can only allow a command. All other cases, and the reason for a
//! denial, are left to [`Rights::check`].

use super::commands::with_only_key;
use super::rights::{Namespace, Rights};
use kvorum_model::{Args, CommandSpec};

impl Rights {
    /// Returns `true` if the fast path shows that the user may run a command, as it does for nearly all
    /// allowed commands. It handles only commands whose single key is argument 1. `false` is not a denial:
    /// [`Rights::check`] then decides.
    pub(crate) fn allows_by_fast_path(
        &self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        namespace: Namespace<'_>,
    ) -> bool {
        let Some((command, access)) = with_only_key(spec, args) else { return false };
        self.selectors.iter().any(|selector| {
            selector.commands.has_number(command)
                && selector.databases.as_ref().is_none_or(|databases| databases.has(&namespace))
                && selector.may_access_key(args.at(1), access)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::user::{User, merge_selectors, words};
    use super::*;
    use kvorum_model::{resolve, table};
    use kvorum_node::NamespaceId;

    fn rights(rules: &str) -> Rights {
        let mut user = User::default();
        user.apply_all(&merge_selectors(words(rules.as_bytes())).unwrap()).unwrap();
        Rights::new(b"u", &user)
    }

    /// The fast path must never allow what the full check denies, and it must cover many commands to be
    /// useful.
    #[test]
    fn the_fast_path_never_allows_what_the_full_check_denies() {
        let users = [
            "+@all ~a",
            "+@all %R~a",
            "+@all %W~a",
            "+@read +set ~a* ~?b",
            "+@write -set +setex %W~* %R~b",
            "+@all ~a db=1",
            "+@all ~* db=0",
            "(+get ~a) (+set ~b) +@hash",
            "-@all",
        ]
        .map(rights);
        let options: [&[&[u8]]; 4] = [&[], &[b"GET"], &[b"EX", b"GET"], &[b"STORE", b"b"]];
        let name = || "0".to_owned();
        let namespace = Namespace { id: NamespaceId::ZERO, name: &name };
        let (mut quick, mut slow) = (0, 0);
        for spec in table().iter().filter(|spec| spec.subcommands.is_empty()) {
            for (user, key, options) in users.iter().flat_map(|user| {
                [&b"a"[..], b"ab", b"b", b"1"]
                    .into_iter()
                    .flat_map(move |key| options.map(|more| (user, key, more)))
            }) {
                let mut line = vec![spec.name.as_bytes()];
                line.resize(spec.arity.unsigned_abs() as usize, key);
                line.extend(options);
                let args = Args::new(&line);
                if resolve(args).is_err() {
                    continue;
                }
                let may = user.check(spec, args, namespace).is_ok();
                let surely = user.allows_by_fast_path(spec, args, namespace);
                assert!(may || !surely, "{} {key:?} {options:?} {user:?}", spec.name);
                if may {
                    (quick, slow) = (quick + usize::from(surely), slow + usize::from(!surely));
                }
            }
        }
        assert!(quick > 2_000, "{quick} of {}", quick + slow);
    }

    #[test]
    fn single_key_commands_have_the_right_key_access() {
        let access = |line: &str| {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let args = Args::new(&words);
            with_only_key(resolve(args).unwrap(), args).map(|(_, access)| access)
        };
        use super::super::key_access::{READ, WRITE};
        for (line, wanted) in [
            ("GET a", Some(READ)),
            ("GETV a", Some(READ)),
            ("SET a b", Some(WRITE)),
            ("SET a b GET", None),
            ("HGET a f", Some(READ)),
            ("INCR a", Some(READ | WRITE)),
            ("GETDEL a", Some(READ | WRITE)),
            ("MGET a", None),
            ("BITFIELD a GET u8 0", None),
            ("EVAL x 1 a", None),
            ("COPY a b", None),
            ("PING", None),
        ] {
            assert_eq!(access(line), wanted, "{line}");
        }
    }
}
