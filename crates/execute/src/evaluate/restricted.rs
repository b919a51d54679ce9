//! Adds the rules of a restricted user to the requests that apply them where the keys are.

use super::keyspace::visible_keys::scan_with_rules;
use crate::session::Request;
use bytes::Bytes;
use kvorum_model::{Args, CommandSpec, with_caller_rules};

/// The scripts and scans of a restricted user, rewritten to carry the user's rules.
pub struct RestrictedRequests<'r>(Vec<(usize, &'static CommandSpec, Vec<&'r [u8]>)>);

impl<'r> RestrictedRequests<'r> {
    /// Adds the ACL `rules` to each request that runs a script or a `SCAN`. Returns `None` if there are no rules or no
    /// such requests.
    pub fn of(rules: Option<&'r Bytes>, requests: &[Request<'r>]) -> Option<RestrictedRequests<'r>> {
        let rules = rules?;
        let rewrite = |(index, request): (usize, &Request<'r>)| {
            let Request { spec, args, .. } = *request;
            let as_scan = || Some((spec, scan_with_rules(rules, spec, args)?));
            let (spec, words) = with_caller_rules(rules, spec, args).or_else(as_scan)?;
            Some((index, spec, words))
        };

        let rewritten: Vec<_> = requests.iter().enumerate().filter_map(rewrite).collect();
        (!rewritten.is_empty()).then_some(RestrictedRequests(rewritten))
    }

    /// Returns `requests` with the rewritten ones substituted.
    pub fn requests<'b>(&'b self, requests: &[Request<'b>]) -> Vec<Request<'b>> {
        let mut all = requests.to_vec();
        for (index, spec, words) in &self.0 {
            if let Some(request) = all.get_mut(*index) {
                *request = Request { spec, args: Args::new(words), ..*request };
            }
        }
        all
    }
}
