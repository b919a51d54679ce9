//! Shows that the comparison reaches every execution path, and notices a wrong reply, event, value or retry on it.

use super::places::{AVAILABLE, EVENTS, HISTORY, Path, Place, SETTINGS};
use super::ways::Way;
use super::{Comparison, cases, paths};
use kvorum_model::Group;
use kvorum_node::ExecutionPath;
use kvorum_testkit::sampled;

const PLAIN: &str = SETTINGS[0];

/// Each execution path, with a place, a way and settings that lead to it.
const SEARCHES: [(ExecutionPath, Place, Way, &str); 15] = [
    (ExecutionPath::DirectRead, Place::Standalone, Way::Strings, PLAIN),
    (ExecutionPath::DirectWrite, Place::Standalone, Way::Strings, PLAIN),
    (ExecutionPath::Standalone, Place::Standalone, Way::Plain, PLAIN),
    (ExecutionPath::Chunked, Place::Standalone, Way::ManyKeys, PLAIN),
    (ExecutionPath::LongScript, Place::Standalone, Way::LongScript, PLAIN),
    (ExecutionPath::LongCommand, Place::Standalone, Way::Http, PLAIN),
    (ExecutionPath::Paged, Place::Standalone, Way::Pipelined, PLAIN),
    (ExecutionPath::Past, Place::Standalone, Way::AsOf, HISTORY),
    (ExecutionPath::LeaderRead, Place::Leader, Way::Strings, PLAIN),
    (ExecutionPath::BlindWrite, Place::Leader, Way::Strings, PLAIN),
    (ExecutionPath::Leader, Place::Leader, Way::Plain, PLAIN),
    (ExecutionPath::Block, Place::Leader, Way::Multi, PLAIN),
    (ExecutionPath::Available, Place::Leader, Way::Pipelined, AVAILABLE),
    (ExecutionPath::FollowerRead, Place::Follower, Way::FollowerRead, EVENTS),
    (ExecutionPath::AcrossGroups, Place::Groups, Way::WideMulti, PLAIN),
];

#[test]
fn a_difference_on_any_execution_path_is_noticed() {
    let all = Vec::from_iter(sampled(4, SEARCHES));
    for searches in all.chunk_by(|first, second| first.1 == second.1) {
        let mut comparison = Comparison::start(searches[0].1);
        for &(mutation, place, way, settings) in searches {
            let retries = matches!(way, Way::Plain | Way::WideMulti);
            let path = Path { place, way, settings, retries };
            assert!((0..10).any(|round| paths(place, round).contains(&path)), "{path:?} is never compared");
            let commands = || {
                cases::commands_on_keys().filter(|spec| {
                    matches!(spec.group, Group::String | Group::List) || cases::is_divisible(spec)
                })
            };
            // The calls are random, and not every fixture is large enough for the paths of large collections.
            let seed = (0..20).find(|seed| {
                comparison.rng.seed(*seed);
                !comparison.disagreements(path, commands(), Some(mutation)).is_empty()
            });
            comparison.rng.seed(seed.unwrap_or_else(|| panic!("{mutation:?} was not noticed")));
            assert_eq!(comparison.disagreements(path, commands(), None), [""; 0], "without {mutation:?}");
        }
    }
}
