//! Every command has the same reply, events, stored data and reply to a retry, however and wherever it runs.
//!
//! The calls are drawn from the command table, so a new command is covered without an edit. Each path is compared
//! with plain commands on a standalone node. By default, each command takes each way in one of the four places.
//! `AGREEMENT_ROUNDS=10` tries all combinations.

mod cases;
mod differences;
mod fixtures;
mod grammar;
mod outcomes;
mod places;
mod values;
mod variation;
mod ways;

use differences::{is_accepted, remove_differences};
use kvorum_model::Group;
use places::{AVAILABLE, EVENTS, HISTORY, Nodes, Path, Place, SETTINGS};
use ways::Way;

/// Returns the paths of one round. Ten rounds combine each way with all settings, with and without retries.
fn paths(place: Place, round: usize) -> Vec<Path> {
    let rotating = Way::ALL.into_iter().zip(round + place as usize..).map(|(way, turn)| Path {
        place,
        way,
        settings: if way == Way::AsOf { HISTORY } else { SETTINGS[turn % SETTINGS.len()] },
        retries: turn % 2 == 0 && !way.is_for_reads(),
    });
    // The rotation would rarely reach the fast paths, or the events of a follower.
    let fixed = [
        (Way::Pipelined, SETTINGS[0]),
        (Way::FollowerRead, EVENTS),
        (Way::StaleRead, EVENTS),
        ([Way::Plain, Way::Pipelined, Way::Http][(round + place as usize) % 3], AVAILABLE),
    ];
    rotating.chain(fixed.map(|(way, settings)| Path { place, way, settings, retries: false })).collect()
}

fn check(place: Place) {
    let rounds = std::env::var("AGREEMENT_ROUNDS").ok().map(|rounds| rounds.parse().unwrap());
    let reference = Nodes::start(Place::Reference);
    let nodes = Nodes::start(place);
    let mut rng = fastrand::Rng::with_seed(place as u64);
    let mut disagreements = Vec::new();
    for (number, path) in (0..rounds.unwrap_or(1)).flat_map(|round| paths(place, round)).enumerate() {
        let commands = cases::commands_on_keys().zip(number + place as usize..).filter(|(spec, turn)| {
            let is_aimed_at = path.settings == AVAILABLE && spec.group == Group::String
                || path.way == Way::Pipelined && cases::has_fast_path(spec);
            rounds.is_some() || is_aimed_at || turn % 4 == 0
        });
        let mut cases =
            cases::draw_cases(commands.map(|(spec, _)| spec), &mut reference.first().connect(), &mut rng);
        cases.retain(|case| is_accepted(path, case));
        assert!(cases.len() > 10, "{path:?} accepts too few calls");
        let begun_ms = reference.first().node.now_ms();
        let [expected, found] = [(&reference, Path::REFERENCE), (&nodes, path)].map(|(nodes, taken)| {
            let mut outcomes = outcomes::observe(nodes, &format!("path-{number}"), taken, &cases);
            for (case, outcome) in cases.iter().zip(&mut outcomes) {
                variation::remove_variation(case, outcome, begun_ms);
                remove_differences(path, case, outcome);
            }
            outcomes
        });
        for (case, (expected, found)) in cases.iter().zip(expected.iter().zip(&found)) {
            if expected != found {
                disagreements
                    .push(format!("{path:?}: {case}\n  expected {expected:?}\n     found {found:?}"));
            }
        }
    }
    assert!(disagreements.is_empty(), "{} calls differ:\n{}", disagreements.len(), disagreements.join("\n"));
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
