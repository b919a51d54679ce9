//! Requests that are detached from their connection's input, so that another thread can evaluate them.

use super::request::Request;
use kvorum_catalog::NamespaceId;
use kvorum_model::{Args, CommandSpec};

#[derive(Debug)]
pub(crate) struct OwnedRequests(Vec<OwnedRequest>);

#[derive(Debug)]
struct OwnedRequest {
    namespace: NamespaceId,
    spec: &'static CommandSpec,
    /// All words in one buffer.
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl OwnedRequest {
    /// Copies a request. Its words are concatenated in one buffer, and `ends` has the end offset of each.
    fn of(request: &Request<'_>) -> OwnedRequest {
        let Request { namespace, spec, args } = *request;
        let mut end = 0;
        let ends = args.words().iter().map(|word| {
            end += word.len();
            end
        });
        OwnedRequest { namespace, spec, ends: ends.collect(), bytes: args.words().concat() }
    }

    fn words(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(&0).chain(&self.ends);
        starts.zip(&self.ends).map(|(start, end)| &self.bytes[*start..*end])
    }

    fn is(&self, request: &Request<'_>) -> bool {
        self.namespace == request.namespace && self.words().eq(request.args.words().iter().copied())
    }
}

impl OwnedRequests {
    pub(crate) fn of(requests: &[Request<'_>]) -> OwnedRequests {
        OwnedRequests(requests.iter().map(OwnedRequest::of).collect())
    }

    pub(crate) fn are(&self, requests: &[Request<'_>]) -> bool {
        self.0.len() == requests.len() && self.0.iter().zip(requests).all(|(own, other)| own.is(other))
    }

    pub(crate) fn specs(&self) -> impl Iterator<Item = &'static CommandSpec> {
        self.0.iter().map(|request| request.spec)
    }

    /// Calls `then` with the requests in their borrowed form. They cannot be returned, because they borrow temporary
    /// lists of words.
    pub(crate) fn with_requests<T>(&self, then: impl FnOnce(&[Request<'_>]) -> T) -> T {
        let words: Vec<Vec<&[u8]>> = self.0.iter().map(|request| request.words().collect()).collect();
        let requests = self.0.iter().zip(&words).map(|(request, words)| Request {
            namespace: request.namespace,
            spec: request.spec,
            args: Args::new(words),
        });
        then(&requests.collect::<Vec<_>>())
    }
}
