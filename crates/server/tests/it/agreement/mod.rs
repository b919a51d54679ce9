//! Every command has the same reply, events, stored data and reply to a retry, however and wherever it runs.
//!
//! The calls are drawn from the command table, so a new command is covered without an edit. Each path is compared
//! with plain commands on a standalone node. With `SLOW_TESTS=1`, each command takes each way in one of the four main
//! places. `AGREEMENT_ROUNDS=10` tries all combinations.

mod aged;
mod cases;
mod differences;
mod fixtures;
mod grammar;
#[cfg(debug_assertions)]
mod mutations;
mod outcomes;
mod places;
mod refusals;
mod values;
mod variation;
mod ways;

use differences::{is_accepted, remove_differences};
use fastrand::Rng;
use kvorum_model::{CommandSpec, Group};
use kvorum_node::{ExecutionPath, NamespaceChange};
use kvorum_testkit::sampled;
use places::{AVAILABLE, EVENTS, HISTORY, Nodes, Path, Place, SETTINGS};
use ways::Way;

/// Returns the paths of one round. Ten rounds combine each way with all settings, with and without retries.
fn paths(place: Place, round: usize) -> Vec<Path> {
    let rotating = Way::ROTATING.into_iter().zip(round + place as usize..).map(|(way, turn)| Path {
        place,
        way,
        settings: if way == Way::AsOf { HISTORY } else { SETTINGS[turn % SETTINGS.len()] },
        retries: turn % 2 == 0 && !way.is_for_reads(),
    });
    // The rotation would rarely reach the events of a follower. The fast paths come first, because a blocking command
    // switches them off for a while.
    let fixed = [
        (Way::Strings, SETTINGS[0]),
        (Way::Strings, SETTINGS[3]),
        (Way::ManyKeys, SETTINGS[0]),
        (Way::FollowerRead, EVENTS),
        (Way::StaleRead, EVENTS),
        ([Way::Plain, Way::Pipelined, Way::Http][(round + place as usize) % 3], AVAILABLE),
    ];
    let fixed = fixed.map(|(way, settings)| Path { place, way, settings, retries: false });
    fixed.into_iter().chain(rotating).collect()
}

/// The nodes of one place, and those with which they are compared.
struct Comparison {
    reference: Nodes,
    nodes: Nodes,
    rng: Rng,
}

impl Comparison {
    fn start(place: Place) -> Comparison {
        Comparison {
            reference: Nodes::start(Place::Reference),
            nodes: Nodes::start(place),
            rng: Rng::with_seed(place as u64),
        }
    }

    /// Describes the calls of `commands` whose outcome on `path` differs from the reference.
    fn disagreements(
        &mut self,
        path: Path,
        commands: impl Iterator<Item = &'static CommandSpec>,
        mutation: Option<ExecutionPath>,
    ) -> Vec<String> {
        let Comparison { reference, nodes, rng } = self;
        let mut cases = cases::draw_cases(commands, &mut reference.first().connect(), rng);
        cases.retain(|case| is_accepted(path, case));
        let cases_min = if path.way == Way::ManyKeys { 5 } else { 10 };
        assert!(cases.len() > cases_min, "{path:?} accepts too few calls");
        let namespace = format!("path-{}", fastrand::u32(..));
        let begun_ms = reference.first().node.now_ms();
        let [expected, found] =
            [(reference, Path::REFERENCE, None), (nodes, path, mutation)].map(|(nodes, taken, mutation)| {
                let mut outcomes = outcomes::observe(nodes, &namespace, taken, &cases, mutation);
                for (case, outcome) in cases.iter().zip(&mut outcomes) {
                    variation::remove_variation(case, outcome, begun_ms);
                    remove_differences(path, taken == Path::REFERENCE, case, outcome);
                }
                outcomes
            });
        let differing =
            cases.iter().zip(expected.iter().zip(&found)).filter(|(_, (expected, found))| expected != found);
        differing
            .map(|(case, (expected, found))| {
                format!("{path:?}: {case}\n  expected {expected:?}\n     found {found:?}")
            })
            .collect()
    }
}

fn check(place: Place) {
    let rounds = std::env::var("AGREEMENT_ROUNDS").ok().map(|rounds| rounds.parse().unwrap());
    let mut comparison = Comparison::start(place);
    let mut disagreements = Vec::new();
    let all = (0..rounds.unwrap_or(1)).flat_map(|round| paths(place, round)).enumerate();
    let step = if rounds.is_some() || place == Place::Standalone { 1 } else { 3 };
    for (number, path) in sampled(step, all) {
        let commands = cases::commands_on_keys().zip(number + place as usize..).filter(|(spec, turn)| {
            let is_aimed_at = path.settings == AVAILABLE && spec.group == Group::String
                || path.way == Way::Strings && cases::has_fast_path(spec)
                || path.way == Way::ManyKeys && cases::is_divisible(spec);
            rounds.is_some() || is_aimed_at || turn % 4 == 0
        });
        disagreements.extend(comparison.disagreements(path, commands.map(|(spec, _)| spec), None));
    }
    assert!(disagreements.is_empty(), "{} calls differ:\n{}", disagreements.len(), disagreements.join("\n"));
}

/// A new setting belongs in `SETTINGS`, unless it is meant to change outcomes or never concerns a command.
#[test]
fn every_setting_of_a_namespace_is_varied() {
    let exempt = "shards groups replication durability grace read conflicts expiry leader-zone";
    let error = NamespaceChange::parse("unknown", "").unwrap_err().to_string();
    for setting in error.split_once("the settings are ").unwrap().1.split(", ") {
        assert!(
            SETTINGS.iter().chain([&exempt]).any(|words| words.split(' ').any(|word| word == setting)),
            "{setting}"
        );
    }
}

#[test]
fn on_a_standalone_node() {
    check(Place::Standalone);
}

#[test]
fn at_the_leader() {
    check(Place::Leader);
}

#[test]
fn at_a_follower() {
    check(Place::Follower);
}

#[test]
fn with_several_groups() {
    check(Place::Groups);
}

/// Regression: a follower refused the patterns that may name keys of other slots.
#[test]
fn a_follower_leaves_the_patterns_of_sort_to_the_leader() {
    let nodes = Nodes::start(Place::Follower);
    let mut client = nodes.create("sorted", Path { place: Place::Follower, ..Path::REFERENCE }).connect();
    client.script(&[("SELECT sorted", "+OK|"), ("RPUSH ids 1 2", ":2|"), ("MSET age:1 40 age:2 30", "+OK|")]);
    client.call("CONSISTENCY READ follower");
    client.script(&[("SORT_RO ids BY age:*", "*2|$1|2|$1|1|")]);
}

/// Regression: stale reads checked expiry against the time of the group's last write.
#[test]
fn a_stale_read_of_an_idle_group_is_no_older_than_its_label() {
    let nodes = Nodes::start(Place::Follower);
    let server =
        nodes.create("idle", Path { place: Place::Follower, settings: SETTINGS[0], ..Path::REFERENCE });
    let mut client = server.connect();
    let expires_ms = server.node.now_ms() + 500;
    client.script(&[("SELECT idle", "+OK|"), (&format!("SET token 1 PXAT {expires_ms}"), "+OK|")]);
    client.call("CONSISTENCY READ stale");
    for sent_ms in
        std::iter::repeat_with(|| server.node.now_ms()).take_while(|now_ms| *now_ms < expires_ms + 1_500)
    {
        let reply = values::pipeline(&mut client, &[grammar::words("GETV token")]).concat();
        let age_ms = reply.last().unwrap().strip_prefix("stale:").map_or(0, |age| age.parse().unwrap());
        // The nodes read the same clock, so the value cannot have been current after its expiry.
        assert!(
            reply[0] != "1" || sent_ms - age_ms <= expires_ms,
            "{reply:?} at {sent_ms}, after {expires_ms}"
        );
    }
}
