//! Reads the files of a backup in ranges, so that a failed request repeats little.

use super::client::PART_BYTES;
use super::repository::{Repository, file_name};
use crate::backup::stream::{ChunkReader, ShowProgress};
use bytes::Bytes;
use kvorum_node::backup::{BackupFile, Hasher, Page};
use std::io::Read;

/// Returns a backup as the stream that a node would send. The reader has to verify the hashes.
pub(crate) fn download(repository: &Repository, page: &Page) -> impl Read {
    let contents = page.files.iter().flat_map(|file| ranges(repository, file));
    ChunkReader::new(std::iter::once(Ok(Bytes::from(page.text()))).chain(contents))
}

fn ranges(repository: &Repository, file: &BackupFile) -> impl Iterator<Item = Result<Bytes, String>> {
    (0..file.bytes).step_by(PART_BYTES as usize).map(move |start| {
        let length = PART_BYTES.min(file.bytes - start);
        let range = format!("bytes={start}-{}", start + length - 1);
        let response = repository.client.get(&file_name(file.hash), &[("range", &range)])?.success()?;
        if response.body.len() as u64 != length {
            return Err(
                response.malformed(&format!("it has {} bytes instead of {length}", response.body.len()))
            );
        }
        Ok(response.body.into())
    })
}

/// Reads all files of a backup, and describes those that are missing or damaged.
pub(crate) fn inspect(
    repository: &Repository,
    page: &Page,
    show: ShowProgress<'_>,
) -> Result<Vec<String>, String> {
    let (stored, total) = (repository.files()?, page.bytes());
    let (mut damages, mut done) = (Vec::new(), 0);
    for file in &page.files {
        let damage = match stored.get(&file.hash) {
            None => "is missing".to_owned(),
            Some(bytes) if *bytes != file.bytes => format!("has {bytes} bytes instead of {}", file.bytes),
            Some(_) => {
                let mut hasher = Hasher::new();
                for range in ranges(repository, file) {
                    let range = range?;
                    hasher.update(&range);
                    done += range.len() as u64;
                    show(done, total);
                }
                if hasher.finish() == file.hash {
                    continue;
                }
                "does not match its hash".to_owned()
            }
        };
        damages.push(format!("{}/{} ({}) {damage}", repository.url(), file_name(file.hash), file.name));
    }
    Ok(damages)
}
