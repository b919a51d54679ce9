//! Reads the password and the cluster secret. No error contains a secret.

use kvorum_node::text_file;
use std::path::Path;

/// The minimum length of the cluster secret.
const CLUSTER_SECRET_BYTES_MIN: usize = 16;

/// Reads a file whose only line is a password. Surrounding whitespace is ignored.
pub(super) fn read_password(file: &Path) -> Result<String, String> {
    let place = file.display();
    let text = text_file::read_to_string(file).map_err(|error| format!("cannot read {place}: {error}"))?;
    match text.trim() {
        "" => Err(format!("{place} is empty")),
        lines if lines.contains('\n') => {
            Err(format!("{place} has several lines, but must contain only the password"))
        }
        password if password.contains(|letter: char| letter.is_control() || letter == '\u{feff}') => {
            Err(format!("the password in {place} contains an invisible character"))
        }
        password => Ok(password.to_owned()),
    }
}

/// Parses a cluster secret that is given directly. Surrounding whitespace is ignored, as in a file.
pub(super) fn cluster_secret(text: &str) -> Result<String, String> {
    match text.trim_ascii() {
        secret if secret.len() >= CLUSTER_SECRET_BYTES_MIN => Ok(secret.to_owned()),
        _ => Err(format!("at least {CLUSTER_SECRET_BYTES_MIN} bytes long")),
    }
}

/// Reads the cluster secret from a file of text or of random bytes.
pub(crate) fn read_cluster_secret(file: &Path) -> Result<Vec<u8>, String> {
    let place = file.display();
    let bytes = text_file::read_bytes(file)
        .map_err(|error| format!("cannot read the cluster's secret: {place}: {error}"))?;

    // A text file is decoded according to its byte-order mark. Random bytes can start like such a mark, but do not decode
    // to mostly ASCII, and are used as they are.
    let is_text = |text: &Vec<u8>| {
        str::from_utf8(text).is_ok() && text.iter().filter(|byte| byte.is_ascii()).count() * 2 >= text.len()
    };
    let text = text_file::decode(&bytes).filter(is_text).unwrap_or(bytes);

    let secret = text.trim_ascii();
    if secret.len() < CLUSTER_SECRET_BYTES_MIN {
        return Err(format!(
            "the cluster's secret in {place} has less than {CLUSTER_SECRET_BYTES_MIN} bytes: head -c 32 /dev/urandom | base64 > {place}"
        ));
    }
    Ok(secret.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: a byte-order mark was part of the secret, so nodes with the same text rejected each
    /// other.
    #[test]
    fn the_cluster_secret_does_not_depend_on_the_encoding_of_its_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(file.path(), bytes).unwrap();
            read_cluster_secret(file.path()).unwrap()
        };
        let marked = "\u{feff}0123456789abcdef \r\n";
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read(marked.as_bytes()), b"0123456789abcdef");
        assert_eq!(read(&utf16), b"0123456789abcdef");
        let random: Vec<u8> = [0xff, 0xfe].into_iter().chain(100..130).collect();
        assert_eq!(read(&random), random);
        // `docs/operations/upgrading.md` relies on a mark after an empty line being kept.
        assert_eq!(read(format!("\n{marked}").as_bytes()), marked.trim_ascii().as_bytes());
    }
}
