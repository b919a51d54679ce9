//! Builds invocations of a command from its grammar in the command table.

use kvorum_model::{Argument, ArgumentKind, CommandSpec, Group};

/// Stands for a key, until the caller chooses one.
const KEY: &str = "\0";

type Words = Vec<&'static str>;

/// Returns the shortest invocation, and one for each option and alternative. Each comes with `own` in all key
/// positions, with `hidden` in all of them, and with `hidden` in each single one.
pub(super) fn of(spec: &'static CommandSpec, own: &'static str, hidden: &'static str) -> Vec<Words> {
    let mut all = Vec::new();
    for form in sequences(spec.arguments) {
        let form: Words = spec.name.split('|').chain(form).collect();
        let with = |is_hidden: &dyn Fn(usize) -> bool| {
            let choose = |(at, word)| {
                if word != KEY {
                    word
                } else if is_hidden(at) {
                    hidden
                } else {
                    own
                }
            };
            form.iter().copied().enumerate().map(choose).collect::<Words>()
        };
        all.push(with(&|_| true));
        all.extend((0..form.len()).map(|chosen| with(&|at| at == chosen)));
    }
    all.sort();
    all.dedup();
    all
}

/// Returns the forms of a list of arguments, the shortest first. Each other form varies one argument.
fn sequences(arguments: &[Argument]) -> Vec<Words> {
    let forms: Vec<Vec<Words>> = arguments.iter().map(forms).collect();
    let shortest: Vec<Words> = forms.iter().map(|forms| forms[0].clone()).collect();
    let mut all = vec![shortest.concat()];
    for (at, forms) in forms.iter().enumerate() {
        all.extend(forms[1..].iter().map(|form| {
            [&shortest[..at], std::slice::from_ref(form), &shortest[at + 1..]].concat().concat()
        }));
    }
    all
}

fn forms(argument: &Argument) -> Vec<Words> {
    let values = match argument.kind {
        ArgumentKind::Key => vec![vec![KEY]],
        ArgumentKind::Pattern => vec![vec!["*"], vec!["secret:*"], vec!["secret:t*"]],
        // A timeout, which must not be 0.
        ArgumentKind::Double => vec![vec!["0.001"]],
        ArgumentKind::String | ArgumentKind::Integer | ArgumentKind::UnixTime => vec![vec!["1"]],
        ArgumentKind::PureToken => vec![Vec::new()],
        ArgumentKind::OneOf => argument.arguments.iter().flat_map(forms).collect(),
        ArgumentKind::Block => sequences(argument.arguments),
    };
    let given = values.into_iter().map(|value| argument.token.into_iter().chain(value).collect());
    argument.optional.then(Vec::new).into_iter().chain(given).collect()
}

/// Returns the command that gives `key` the type that the commands of `group` expect.
pub(super) fn creation(group: Group, key: &str) -> String {
    match group {
        Group::Hash => format!("HSET {key} 1 1"),
        Group::List => format!("RPUSH {key} 1"),
        Group::Set => format!("SADD {key} 1"),
        Group::SortedSet | Group::Geo => format!("ZADD {key} 1 1"),
        Group::Stream => format!("XADD {key} 2-1 1 1"),
        Group::Json => format!("JSON.SET {key} $ '{{\"1\":[1]}}'"),
        Group::Bloom => format!("BF.ADD {key} 1"),
        Group::HyperLogLog => format!("PFADD {key} 1"),
        _ => format!("SET {key} 1"),
    }
}
