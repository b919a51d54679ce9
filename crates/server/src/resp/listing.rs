//! `KEYS` on a standalone node: read and sent page by page, as the client reads.

use super::pipeline::Pipeline;
use super::wire::Wire;
use crate::time;
use kvorum_model::{Keyspace, Reply, Run};
use kvorum_node::{KeyList, Request};
use std::io;
use std::time::Duration;

impl Pipeline {
    /// Returns whether a request is a `KEYS` whose reply is sent page by page.
    pub(super) fn lists_keys(&self, request: &Request<'_>) -> bool {
        // For a restricted user the count includes only visible keys, so all keys must be read first.
        matches!(request.spec.run, Run::Keyspace(Keyspace::Keys))
            && self.session.is_free()
            && !self.shared().node.is_clustered()
    }

    /// Executes `KEYS` and sends the reply. Returns the duration, excluding the time spent waiting for the
    /// client to read.
    pub(super) async fn list_keys(&mut self, request: &Request<'_>, wire: &mut Wire) -> io::Result<Duration> {
        let list = match KeyList::new(&self.shared().node, request) {
            Ok(list) => list,
            Err(error) => return self.answer(Reply::Error(error), wire).await.map(|()| Duration::ZERO),
        };
        let begun_at = time::now();
        let (begun, mut list) = blocking(list, KeyList::begin).await?;
        let mut took = begun_at.elapsed();
        let (count, mut page) = match begun {
            Ok(begun) => begun,
            Err(error) => return self.answer(error.reply(), wire).await.map(|()| took),
        };
        if let Some(commit) = list.commit()
            && let Err(error) = commit.durable().await
        {
            return self.answer(error.reply(), wire).await.map(|()| took);
        }
        self.begin_list(count);
        let mut told = 0;
        loop {
            told += page.len();
            for key in page {
                self.add(Reply::Bulk(key));
            }
            if told >= count {
                return self.send_if_long(wire).await.map(|()| took);
            }
            self.flush(wire).await?;
            let begun_at = time::now();
            // After an error in the middle the connection must close: the client would take any
            // further reply for a part of the list.
            let (next, rest) = blocking(list, KeyList::next_page).await?;
            took += begun_at.elapsed();
            (page, list) = (next.map_err(io::Error::other)?, rest);
            if page.is_empty() {
                return Err(io::Error::other("there are fewer keys than were counted"));
            }
        }
    }
}

/// Reads on a thread that may block on the disk.
async fn blocking<R: Send + 'static>(
    mut list: KeyList,
    read: impl FnOnce(&mut KeyList) -> R + Send + 'static,
) -> io::Result<(R, KeyList)> {
    let reading = tokio::task::spawn_blocking(move || (read(&mut list), list));
    reading.await.map_err(io::Error::other)
}
