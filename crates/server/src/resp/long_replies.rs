//! Replies that contain a large collection or a list of keys. They are read and sent page by page as the
//! client reads, so a client that stops reading holds only one page in memory.

use super::pipeline::Pipeline;
use super::wire::ClientSocket;
use crate::base::time;
use crate::observe::batch_times::BatchTimes;
use kvorum_model::{Cause, ErrorReply, Reply};
use kvorum_node::{LongRead, PAGE_BYTES, Prefetch, Request, Waited};
use std::io;
use std::time::Duration;

impl Pipeline {
    /// Returns whether a request is a `KEYS` command whose reply is sent page by page.
    fn lists_keys(&self, request: &Request<'_>) -> bool {
        // A user with ACL restrictions gets no paged reply: the count at its start must include only the keys
        // that the user may see, so all keys must be read first.
        let is_paged = self.session.is_unrestricted() && self.session.node.as_of.is_none();
        is_paged && self.shared().node.lists_keys_by_pages(request)
    }

    /// Finds a request that failed because its reply is too large to come from another node in one piece.
    /// Removes that error and all later replies, and returns the error. The caller then serves the request
    /// with `reply_by_pages` and executes the later ones again. Does nothing if one of the later requests is
    /// a write.
    pub(super) fn take_too_large_error(&mut self, requests: &[Request<'_>]) -> Option<Reply> {
        // A suppressed reply is never sent, so it needs no pages.
        if self.output.is_muted() {
            return None;
        }

        let is_refused = |(request, reply): (&Request<'_>, &Reply)| {
            let cause = reply.error().map(ErrorReply::cause);
            cause == Some(Cause::TooLarge) && request.spec.long_reply.is_some()
        };
        let refused_index = requests.iter().zip(&self.replies).position(is_refused)?;

        // The requests whose replies routing holds back may have been executed too.
        let held_requests = self.session.node.partial_replies.as_ref().map_or(0, |held| held.requests());
        let begun_requests = requests.iter().take(self.replies.len() + held_requests);
        if begun_requests.skip(refused_index + 1).any(|request| request.spec.is_write()) {
            return None;
        }

        self.session.node.partial_replies = None;
        self.replies.drain(refused_index..).next()
    }

    /// Performs the disk reads that a request is blocked on, or serves it page by page. Returns whether the
    /// request now has its reply. If not, the session has the data, and the caller must execute the request again.
    pub(super) async fn fetch_or_page(
        &mut self,
        request: &Request<'_>,
        prefetch: Prefetch,
        wire: &mut ClientSocket,
    ) -> io::Result<bool> {
        self.session.client.progress.set_command(request.spec);
        let is_long = prefetch.reads_many() || self.lists_keys(request);
        if is_long && self.reply_by_pages(request, wire).await? {
            return Ok(true);
        }

        let (fetched, took) = self.fetch(prefetch, wire).await?;
        self.disk_time += took;
        self.session.node.resume(fetched);
        Ok(false)
    }

    /// Executes a request and sends its reply page by page, if that is possible. Returns `false`, without
    /// executing the request, if it is not.
    pub(super) async fn reply_by_pages(
        &mut self,
        request: &Request<'_>,
        wire: &mut ClientSocket,
    ) -> io::Result<bool> {
        let can_be_paged = request.spec.long_reply.is_some() || self.lists_keys(request);
        if !can_be_paged || self.output.is_muted() {
            return Ok(false);
        }

        let begun = time::now();
        let read = match self.shared().node.read_long(&self.session.node, request).await {
            Ok(Some(read)) => read,
            Ok(None) => return Ok(false),
            Err(error) => {
                self.answer(error.reply(), wire).await?;
                return Ok(true);
            }
        };
        let took = begun.elapsed();

        // Earlier replies go first, and no page may be sent before the writes that it shows are durable.
        self.flush(wire).await?;
        if let Some(commit) = read.commit()
            && let Err(error) = commit.durable().await
        {
            self.answer(error.reply(), wire).await?;
            return Ok(true);
        }

        let waited = Waited { disk: std::mem::take(&mut self.disk_time), ..Waited::default() };
        let took = took + waited.disk + self.send_pages(read, wire).await?;

        let requests = std::slice::from_ref(request);
        // The pages are gone, so a placeholder stands for the reply in the statistics.
        let replies = [Reply::Integer(0)];
        self.session.shared.command_stats.requests(requests, &replies, took);
        self.output.latencies.add_all(requests, took);
        self.session.note_latency(requests, &BatchTimes::of(&self.session.shared, requests, took, waited));
        Ok(true)
    }

    /// Sends a paged reply. All earlier replies must have been sent. Returns the time spent reading the
    /// pages, excluding the time spent waiting for the client.
    async fn send_pages(&mut self, mut read: LongRead, wire: &mut ClientSocket) -> io::Result<Duration> {
        // The total number of items, until the first page has announced it.
        let mut count = Some(read.left());
        let mut took = Duration::ZERO;

        loop {
            wire.room_for_reply(PAGE_BYTES).await?;
            let begun = time::now();
            let (page, rest) = match read.next_page().await {
                Ok(next) => next,
                // Nothing has been sent yet, so the error can be the reply.
                Err(error) if count.is_some() => {
                    self.answer(error.reply(), wire).await?;
                    return Ok(took);
                }
                // An error in the middle of the reply must close the connection: the client would mistake any
                // further reply for a part of this one.
                Err(error) => return Err(io::Error::other(error)),
            };
            took += begun.elapsed();
            read = rest;

            self.session.client.progress.activity.advance();
            self.output.push_page(page, count.take(), self.session.protocol);
            wire.reserve_reply(self.output.len());
            if read.left() == 0 {
                self.send_if_long(wire).await?;
                return Ok(took);
            }

            // Wait until the client has read this page, so that only one is in memory at a time.
            self.output.send(wire)?;
            wire.finish().await?;
        }
    }
}
