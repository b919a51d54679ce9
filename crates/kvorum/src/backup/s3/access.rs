//! Finds the address of a bucket and the keys for it. No error contains a key.

use crate::settings::backup::{BackupSettings, endpoint, region};
use kvorum_node::text_file;
use rusty_s3::{Bucket, Credentials, UrlStyle};

/// A lookup of environment variables.
pub(super) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns the address of a bucket.
pub(super) fn bucket(
    settings: &BackupSettings,
    name: &str,
    environment: Environment<'_>,
) -> Result<Bucket, String> {
    let choose = |setting: &Option<String>,
                  variables: [&str; 2],
                  parse: fn(&str) -> Result<String, String>| {
        let read = |name| Some(parse(&environment(name)?).map_err(|form| format!("{name} is not {form}")));
        setting.clone().map(Ok).or_else(|| variables.into_iter().find_map(read)).transpose()
    };
    let region = choose(&settings.region, ["AWS_REGION", "AWS_DEFAULT_REGION"], region)?;
    let region = region.unwrap_or_else(|| "us-east-1".to_owned());
    let endpoint = choose(&settings.endpoint, ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"], endpoint)?;
    // Amazon's wildcard certificate does not cover a bucket with a dot in its name.
    let is_label = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    let style = if endpoint.is_none() && is_label { UrlStyle::VirtualHost } else { UrlStyle::Path };
    let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
    let url = endpoint.parse().map_err(|error| format!("cannot use {endpoint}: {error}"))?;
    Bucket::new(url, style, name.to_owned(), region)
        .map_err(|error| format!("cannot use {endpoint}: {error}"))
}

/// Reads the keys from the configured file, or else from the environment.
pub(super) fn credentials(
    settings: &BackupSettings,
    environment: Environment<'_>,
) -> Result<Credentials, String> {
    let Some(file) = &settings.credentials_file else {
        let advice =
            "no keys for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or --s3-credentials-file";
        return keys(environment).ok_or_else(|| advice.to_owned());
    };
    let path = file.display();
    let text = text_file::read_to_string(file).map_err(|error| format!("cannot read {path}: {error}"))?;
    let profile = environment("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
    keys(&|name| profile_value(&text, &profile, name))
        .ok_or_else(|| format!("{path} lacks aws_access_key_id or aws_secret_access_key in [{profile}]"))
}

fn keys(lookup: Environment<'_>) -> Option<Credentials> {
    let (key, secret) = (lookup("AWS_ACCESS_KEY_ID")?, lookup("AWS_SECRET_ACCESS_KEY")?);
    Some(match lookup("AWS_SESSION_TOKEN") {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    })
}

/// Finds a value in a credentials file. Lines before the first section belong to the default profile.
fn profile_value(text: &str, profile: &str, name: &str) -> Option<String> {
    let mut section = "default";
    text.lines().map(str::trim).find_map(|line| {
        if let Some((header, _)) = line.strip_prefix('[').and_then(|line| line.split_once(']')) {
            section = header.trim();
        }
        let (key, value) = line.split_once('=')?;
        let value = value.trim().trim_matches(['"', '\'']);
        (section == profile && key.trim().eq_ignore_ascii_case(name) && !value.is_empty())
            .then(|| value.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_comes_from_the_settings_then_the_environment_then_the_region() {
        let address = |endpoint: Option<&str>, name, variable: &str, value: &str| {
            let settings =
                BackupSettings { endpoint: endpoint.map(str::to_owned), ..BackupSettings::default() };
            let bucket = bucket(&settings, name, &|asked| (asked == variable).then(|| value.to_owned()));
            bucket.map_or_else(|error| error, |bucket| bucket.base_url().to_string())
        };
        assert_eq!(address(None, "b", "AWS_REGION", "eu-west-1"), "https://b.s3.eu-west-1.amazonaws.com/");
        assert_eq!(address(None, "a.b", "", ""), "https://s3.us-east-1.amazonaws.com/a.b/");
        assert_eq!(address(None, "b", "AWS_ENDPOINT_URL", "http://one:9"), "http://one:9/b/");
        assert_eq!(address(Some("http://two"), "b", "AWS_ENDPOINT_URL", "http://one"), "http://two/b/");
        assert!(address(None, "b", "AWS_ENDPOINT_URL", "one:9").starts_with("AWS_ENDPOINT_URL is not"));
    }

    #[test]
    fn a_value_comes_only_from_the_selected_profile() {
        let text = "[other] # a comment\r\nkey = 1\r\ntoken=t\r\n[default]\r\n# key = 2\r\nkey = \"a=\"\r\n";
        assert_eq!(profile_value(text, "default", "KEY").as_deref(), Some("a="));
        assert_eq!(profile_value(text, "other", "KEY").as_deref(), Some("1"));
        assert_eq!(profile_value(text, "default", "TOKEN"), None);
    }
}
