//! Uploads a large object in parts.

use super::client::S3Client;
use rusty_s3::actions::{CompleteMultipartUploadResponse, CreateMultipartUpload};

/// The number of parts that S3 allows.
const PARTS_MAX: u16 = 10_000;

/// An upload, which is aborted if it is dropped before it is complete.
pub(super) struct Multipart<'a> {
    client: &'a S3Client,
    name: &'a str,
    key: String,
    id: String,
    etags: Vec<String>,
    is_complete: bool,
}

impl<'a> Multipart<'a> {
    pub(super) fn begin(client: &'a S3Client, name: &'a str) -> Result<Multipart<'a>, String> {
        let key = client.key(name);
        let action = client.bucket.create_multipart_upload(Some(&client.credentials), &key);
        let response = client.send(name, action, &[], &[])?.success()?;
        let created = CreateMultipartUpload::parse_response(response.text());
        let id = created.map_err(|error| response.malformed(&error))?.upload_id().to_owned();
        Ok(Multipart { client, name, key, id, etags: Vec::new(), is_complete: false })
    }

    pub(super) fn add(&mut self, part: &[u8]) -> Result<(), String> {
        let Multipart { client, name, key, id, etags, .. } = self;
        let number = u16::try_from(etags.len() + 1).ok().filter(|number| *number <= PARTS_MAX);
        let number = number.ok_or_else(|| format!("{name} needs more than {PARTS_MAX} parts"))?;
        let action = client.bucket.upload_part(Some(&client.credentials), key, number, id);
        etags.push(client.send(name, action, &[], part)?.success()?.header("etag")?.to_owned());
        Ok(())
    }

    pub(super) fn complete(mut self) -> Result<(), String> {
        let Multipart { client, name, key, id, etags, .. } = &self;
        let etags = etags.iter().map(String::as_str);
        let action = client.bucket.complete_multipart_upload(Some(&client.credentials), key, id, etags);
        let body = action.clone().body();
        let response = client.send(name, action, &[], body.as_bytes())?;
        // The upload is unknown if an earlier attempt completed it and only the response was lost.
        if response.is_missing() {
            client.get(name, &[("range", "bytes=0-0")])?.success()?;
        } else {
            // This request can report a failure in the body of a response with status 200.
            let response = response.success()?;
            CompleteMultipartUploadResponse::parse(response.text())
                .map_err(|_| response.malformed(&"it does not confirm the upload"))?;
        }
        self.is_complete = true;
        Ok(())
    }
}

impl Drop for Multipart<'_> {
    fn drop(&mut self) {
        if let Multipart { client, name, key, id, is_complete: false, .. } = self {
            let action = client.bucket.abort_multipart_upload(Some(&client.credentials), key, id);
            // The parts only cost space, and the caller already reports an error.
            let _ = client.send(name, action, &[], &[]);
        }
    }
}
