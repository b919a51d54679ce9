//! Reads and verifies a backup stream, which is a manifest followed by the contents of its files.

use bytes::{Buf as _, Bytes};
use kvorum_node::backup::{BackupFile, Hasher, Page};
use std::io::{self, BufRead, Read, Write};

const COPY_BYTES: u64 = 256 << 10;

/// A callback that receives the number of bytes processed so far and their total.
pub(super) type ShowProgress<'a> = &'a dyn Fn(u64, u64);

/// Reads the manifest at the start of a stream.
pub(super) fn read_page(input: &mut dyn BufRead) -> Result<Page, String> {
    Page::read(input).map_err(|error| format!("cannot read the backup's file list: {error}"))
}

/// Passes the next file of a stream to `on_chunk` in chunks, of which there is at least one. The last chunk is
/// passed only if the hash is right, so the receiver never gets the whole of a damaged file.
pub(super) fn read_file(
    input: &mut dyn Read,
    file: &BackupFile,
    on_chunk: &mut dyn FnMut(&[u8]) -> Result<(), String>,
) -> Result<(), String> {
    let mut hasher = Hasher::new();
    let mut bytes_left = file.bytes;
    let mut chunk = vec![0; bytes_left.min(COPY_BYTES) as usize];
    loop {
        chunk.truncate(bytes_left.min(COPY_BYTES) as usize);
        input.read_exact(&mut chunk).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => format!("the backup is truncated in {}", file.name),
            _ => format!("the transfer failed in {}, or the backup was cancelled: {error}", file.name),
        })?;

        hasher.update(&chunk);
        bytes_left -= chunk.len() as u64;
        if bytes_left == 0 && hasher.finish() != file.hash {
            return Err(format!("{} is damaged: its contents do not match its hash", file.name));
        }

        on_chunk(&chunk)?;
        if bytes_left == 0 {
            return Ok(());
        }
    }
}

/// Fails unless the stream has ended.
pub(super) fn expect_end(input: &mut dyn BufRead) -> Result<(), String> {
    match input.fill_buf() {
        Ok([]) => Ok(()),
        Ok(_) => Err("the backup has unexpected data after its last file".to_owned()),
        Err(error) => Err(format!("the transfer failed at its end: {error}")),
    }
}

/// Copies a stream that contains all of its files, and stops at the first damage.
pub(super) fn copy(
    input: &mut dyn BufRead,
    output: &mut dyn Write,
    show: ShowProgress<'_>,
) -> Result<Page, String> {
    let mut write =
        |bytes: &[u8]| output.write_all(bytes).map_err(|error| format!("cannot write it: {error}"));

    let page = read_page(input)?;
    if let Some(file) = page.files.iter().find(|file| file.held) {
        return Err(format!("the stream is incremental: it omits {}", file.name));
    }

    write(page.text().as_bytes())?;
    let mut done = 0;
    let total = page.bytes();
    for file in &page.files {
        read_file(input, file, &mut |chunk| {
            done += chunk.len() as u64;
            show(done, total);
            write(chunk)
        })?;
    }

    expect_end(input)?;
    Ok(page)
}

/// A reader of the chunks that an iterator produces.
pub(super) struct ChunkReader<I> {
    chunks: I,
    current: Bytes,
}

impl<I> ChunkReader<I> {
    pub(super) fn new(chunks: I) -> ChunkReader<I> {
        ChunkReader { chunks, current: Bytes::new() }
    }
}

impl<I: Iterator<Item = Result<Bytes, String>>> Read for ChunkReader<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            let Some(chunk) = self.chunks.next() else { return Ok(0) };
            self.current = chunk.map_err(io::Error::other)?;
        }
        (&mut self.current).reader().read(buffer)
    }
}
