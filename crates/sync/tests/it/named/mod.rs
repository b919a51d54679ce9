//! The counterexamples that motivate the rules. Each scenario passes with its rule enabled and fails with it
//! disabled.

mod epoch_change;
mod reading;
mod replica_state;
mod writing;

use kvorum_sync::{Config, Rule};

use crate::group::{config, without};

/// Asserts that a scenario passes with `rule` enabled and fails with it disabled.
fn assert_rule_is_needed(rule: Rule, holds: impl Fn(&Config) -> bool) {
    assert!(holds(&config()), "the sound core fails");
    assert!(!holds(&without(rule)), "{rule:?} switched off is not noticed");
}
