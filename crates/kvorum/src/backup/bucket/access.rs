//! Finds the address of a bucket and the credentials for it. No error contains a key.
//!
//! Without credentials, the library would ask a metadata service. So each builder gets either keys or, only with
//! `backup_role`, the variables that describe a role.

use super::http::Connector;
use crate::settings::backup::{BackupSettings, BucketUrl, Provider, endpoint, region};
use async_trait::async_trait;
use kvorum_node::text_file;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzure, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder};
use object_store::list::PaginatedListStore;
use object_store::multipart::MultipartStore;
use object_store::{CredentialProvider, ObjectStore};
use std::path::PathBuf;
use std::sync::Arc;

/// The variables with which ECS and EKS pass on a role.
const AWS_ROLE: [&str; 7] = [
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_ENDPOINT_URL_STS",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
];

/// The variables that configure the library's requests to S3.
const AWS_OPTIONS: [&str; 9] = [
    "AWS_SERVER_SIDE_ENCRYPTION",
    "AWS_SSE_KMS_KEY_ID",
    "AWS_SSE_BUCKET_KEY_ENABLED",
    "AWS_SSE_CUSTOMER_KEY_BASE64",
    "AWS_REQUEST_PAYER",
    "AWS_UNSIGNED_PAYLOAD",
    "AWS_S3_EXPRESS",
    "AWS_CONDITIONAL_PUT",
    "AWS_DISABLE_TAGGING",
];

/// What backups need of a storage.
pub(super) trait Storage: ObjectStore + MultipartStore + PaginatedListStore {}

impl<T: ObjectStore + MultipartStore + PaginatedListStore> Storage for T {}

/// A lookup of environment variables.
type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

type Built<T> = Result<T, Box<dyn std::error::Error>>;

fn variable(name: &str) -> Option<String> {
    Some(std::env::var(name).ok()?.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Reads the settings and the keys, without contacting the storage.
pub(super) fn open(settings: &BackupSettings, url: &BucketUrl) -> Result<Arc<dyn Storage>, String> {
    let connector = Connector::new(settings.proxy.as_deref())?;
    let storage = match url.provider {
        Provider::S3 => s3(settings, &url.bucket, connector).map(|storage| Arc::new(storage) as _),
        Provider::Google => google(settings, &url.bucket, connector).map(|storage| Arc::new(storage) as _),
        Provider::Azure => azure(settings, &url.bucket, connector).map(|storage| Arc::new(storage) as _),
    };
    storage.map_err(|error| error.to_string())
}

/// Builds the client for an S3 bucket from the settings and the `AWS_…` variables. It uses keys, which must be readable
/// now, or only with `backup_role` the role of the machine or pod.
fn s3(settings: &BackupSettings, bucket: &str, connector: Connector) -> Built<AmazonS3> {
    let (region, address) = s3_address(settings, bucket, &variable)?;
    let mut builder =
        AmazonS3Builder::new().with_bucket_name(bucket).with_region(region).with_http_connector(connector);
    // `address` already includes the bucket, in its host or its path. In the virtual-hosted style, the library uses it as
    // it is instead of appending the bucket.
    builder = builder
        .with_endpoint(&address)
        .with_virtual_hosted_style_request(true)
        .with_disable_bulk_delete(true);

    // Buckets with Object Lock need a checksum, but not every S3-compatible storage supports it.
    let algorithm = variable("AWS_CHECKSUM_ALGORITHM");
    if address.contains(".amazonaws.com") || algorithm.is_some() {
        let checksum = algorithm.and_then(|name| name.parse().ok());
        builder = builder.with_checksum_algorithm(checksum.unwrap_or(Checksum::SHA256));
    }
    builder = with_variables(builder, &AWS_OPTIONS)?;

    if !settings.uses_role {
        let keys = S3Keys(settings.credentials_file.clone());
        keys.read()?;
        return Ok(builder.with_credentials(Arc::new(keys)).build()?);
    }

    builder = with_variables(builder, &AWS_ROLE)?;
    if let Some(service) = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
        builder = builder.with_metadata_endpoint(service.trim_end_matches('/'));
    }
    Ok(builder.build()?)
}

fn with_variables(mut builder: AmazonS3Builder, names: &[&str]) -> Built<AmazonS3Builder> {
    for name in names {
        if let Some(value) = variable(name) {
            builder = builder.with_config(name.to_ascii_lowercase().parse()?, value);
        }
    }
    Ok(builder)
}

/// Returns the region and the URL of a bucket.
///
/// Region and endpoint come from the settings, or else from the `AWS_…` variables. The bucket is a part of
/// the host name or of the path, as `s3_addressing` says; by default the former only at Amazon.
fn s3_address(
    settings: &BackupSettings,
    bucket: &str,
    environment: Environment<'_>,
) -> Result<(String, String), String> {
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
    let is_label = bucket.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    let is_virtual_host = settings.is_virtual_host.unwrap_or(endpoint.is_none() && is_label);

    let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
    let address = match endpoint.trim_end_matches('/') {
        endpoint if is_virtual_host => endpoint.replacen("://", &format!("://{bucket}."), 1),
        endpoint => format!("{endpoint}/{bucket}"),
    };
    Ok((region, address))
}

/// Builds the client for a bucket of Google Cloud Storage. Without `backup_role`, it needs
/// `GOOGLE_APPLICATION_CREDENTIALS`.
fn google(settings: &BackupSettings, bucket: &str, connector: Connector) -> Built<GoogleCloudStorage> {
    let mut builder =
        GoogleCloudStorageBuilder::new().with_bucket_name(bucket).with_http_connector(connector);
    if let Some(address) = variable("GOOGLE_BASE_URL") {
        builder = builder.with_base_url(&address);
    }
    if !settings.uses_role {
        let advice = "no keys for Google Cloud Storage: set GOOGLE_APPLICATION_CREDENTIALS, or --backup-role";
        builder =
            builder.with_application_credentials(variable("GOOGLE_APPLICATION_CREDENTIALS").ok_or(advice)?);
    }
    Ok(builder.with_disable_bulk_delete(true).build()?)
}

/// Builds the client for an Azure container from the `AZURE_…` variables. The kind of credentials is set explicitly, so
/// that a metadata service is asked only with `backup_role`.
fn azure(settings: &BackupSettings, container: &str, connector: Connector) -> Built<MicrosoftAzure> {
    let account = variable("AZURE_STORAGE_ACCOUNT_NAME").ok_or("set AZURE_STORAGE_ACCOUNT_NAME")?;
    // Each variable with a secret, and the library's name for that kind of credentials. The first one that is set applies.
    let kinds = [
        ("AZURE_STORAGE_ACCOUNT_KEY", "access_key"),
        ("AZURE_STORAGE_SAS_TOKEN", "sas_token"),
        ("AZURE_CLIENT_SECRET", "client_secret"),
    ];
    let advice =
        "no keys for Azure: set AZURE_STORAGE_ACCOUNT_KEY or AZURE_STORAGE_SAS_TOKEN, or --backup-role";

    let kind = match settings.uses_role {
        true if variable("AZURE_FEDERATED_TOKEN_FILE").is_some() => "workload_identity",
        true => "managed_identity",
        false => {
            let (_, kind) = kinds.into_iter().find(|(name, _)| variable(name).is_some()).ok_or(advice)?;
            kind
        }
    };

    let builder = MicrosoftAzureBuilder::from_env().with_account(account).with_container_name(container);
    Ok(builder.with_config(AzureConfigKey::CredentialType, kind).with_http_connector(connector).build()?)
}

/// The keys in a file, or else in the environment. They are read for each request, because a session token may be
/// renewed during a backup.
#[derive(Debug)]
struct S3Keys(Option<PathBuf>);

impl S3Keys {
    /// Reads the S3 keys from the profile `AWS_PROFILE` (or `default`) of the credentials file, or without a file from
    /// the environment.
    fn read(&self) -> Result<AwsCredential, String> {
        let Some(file) = &self.0 else {
            let advice = "no keys for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, --s3-credentials-file, or --backup-role";
            return keys(&variable).ok_or_else(|| advice.to_owned());
        };

        let path = file.display();
        let text = text_file::read_to_string(file).map_err(|error| format!("cannot read {path}: {error}"))?;
        let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
        keys(&|name| profile_value(&text, &profile, name))
            .ok_or_else(|| format!("{path} lacks aws_access_key_id or aws_secret_access_key in [{profile}]"))
    }
}

#[async_trait]
impl CredentialProvider for S3Keys {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        self.read()
            .map(Arc::new)
            .map_err(|reason| object_store::Error::Generic { store: "S3", source: reason.into() })
    }
}

fn keys(lookup: Environment<'_>) -> Option<AwsCredential> {
    let key_id = lookup("AWS_ACCESS_KEY_ID")?;
    let secret_key = lookup("AWS_SECRET_ACCESS_KEY")?;
    Some(AwsCredential { key_id, secret_key, token: lookup("AWS_SESSION_TOKEN") })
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
            let found = s3_address(&settings, name, &|asked| (asked == variable).then(|| value.to_owned()));
            found.map_or_else(|error| error, |(_, address)| address)
        };
        assert_eq!(address(None, "b", "AWS_REGION", "eu-west-1"), "https://b.s3.eu-west-1.amazonaws.com");
        assert_eq!(address(None, "a.b", "", ""), "https://s3.us-east-1.amazonaws.com/a.b");
        assert_eq!(address(None, "b", "AWS_ENDPOINT_URL", "http://one:9"), "http://one:9/b");
        assert_eq!(address(Some("http://two"), "b", "AWS_ENDPOINT_URL", "http://one"), "http://two/b");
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
