//! Sends the reply to `SYNC`, which is a file or a backup of any size.

use super::pipeline::Pipeline;
use super::wire::ClientSocket;
use kvorum_model::{CommandSpec, Reply};
use kvorum_node::{PAGE_BYTES, spawn_blocking};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

impl Pipeline {
    /// Executes `SYNC`: sends a snapshot in the format of Redis, and then closes the connection, as Redis does. Each
    /// page of the file is read only when the client has taken the previous one.
    pub(super) async fn send_snapshot(
        &mut self,
        spec: &'static CommandSpec,
        wire: &mut ClientSocket,
    ) -> io::Result<()> {
        self.flush(wire).await?;
        wire.finish().await?;
        // A snapshot takes long by design, so the watchdog for stalled requests must expect no progress.
        self.session.client.progress.activity.rest();
        if self.session.wants_backup {
            return self.send_backup(wire).await;
        }

        let file = match self.session.create_snapshot(spec).await {
            Ok(file) => Arc::new(file),
            Err(error) => return self.answer(Reply::Error(error), wire).await,
        };
        let length = file.metadata()?.len();
        self.session.closing = true;
        wire.send(format!("${length}\r\n").into_bytes())?;

        for offset in (0..length).step_by(PAGE_BYTES) {
            let file = Arc::clone(&file);
            let mut page = vec![0; (length - offset).min(PAGE_BYTES as u64) as usize];
            let read = move || file.read_exact_at(&mut page, offset).map(|()| page);

            wire.send(spawn_blocking(read).await??)?;
            wire.finish().await?;
        }
        Ok(())
    }

    /// Sends a backup in the same way. If it cannot be read to its end, the client gets fewer bytes than announced.
    async fn send_backup(&mut self, wire: &mut ClientSocket) -> io::Result<()> {
        let mut backup = match self.session.create_backup().await {
            Ok(backup) => Box::new(backup),
            Err(error) => return self.answer(Reply::Error(error), wire).await,
        };
        self.session.closing = true;
        wire.send(format!("${}\r\n", backup.stream_bytes()).into_bytes())?;

        loop {
            let piece;
            (piece, backup) = spawn_blocking(move || (backup.next_piece(), backup)).await?;
            let piece = piece.inspect_err(|error| tracing::warn!("cannot send a backup: {error}"));
            let Some(piece) = piece.map_err(io::Error::other)? else { break };

            wire.send(Vec::from(piece))?;
            wire.finish().await?;
        }

        // Unlike a file of Redis, it ends as any string does, so that it can pass through a proxy.
        wire.send(b"\r\n".to_vec())?;
        wire.finish().await
    }
}
