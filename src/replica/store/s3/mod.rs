//! A replica in S3-compatible storage, through the crate `object_store`.
//!
//! Requests run on a private runtime, so the caller can be any thread, including one of the application's runtime.

mod failure;
mod http;

use std::time::Duration;
use std::{env, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{
    AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, Checksum, S3ConditionalPut,
};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{CredentialProvider, GetOptions, ListResult, ObjectStore, PutMode, PutOptions, RetryConfig};
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;

use self::failure::{describe, to_io_error};
use self::http::{Connector, Upload};
use super::{Access, Store, Transfer};
use crate::config::{CredentialSource, S3Settings};
use crate::sync::Arc;
use crate::sync::native::Mutex;
use crate::wait::block_on;

/// How long the application's function may take to return credentials, and how many calls of it may hang.
const CREDENTIALS_TIMEOUT: Duration = Duration::from_secs(10);
const CREDENTIAL_CALLS_MAX: usize = 32;

pub(super) struct S3Store {
    client: AmazonS3,
    prefix: String,
    /// `None` after a cancellation.
    runtime: Mutex<Option<Runtime>>,
}

impl S3Store {
    pub(super) fn new(bucket: &str, prefix: &str, settings: S3Settings<'_>, access: Access) -> io::Result<Self> {
        let variables =
            env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let (builder, connector) = (configure(from_variables(variables), bucket, settings)?, Connector::new()?);
        // The services that hand out credentials get an ordinary client. That of the bucket repeats requests itself.
        let client = builder.clone().with_http_connector(connector.clone()).build().and_then(|ordinary| {
            let builder = builder.with_credentials(Arc::clone(ordinary.credentials()));
            let builder = builder.with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
            builder.with_http_connector(connector.for_bucket(settings.request_timeout, access)).build()
        });
        let client =
            client.map_err(|error| invalid(format!("the AWS_ variables are invalid: {}", describe(&error))))?;
        // Each further thread would keep the memory of the packs that it has downloaded.
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).thread_name("thalweg-s3").enable_all().build()?;
        Ok(S3Store { client, prefix: prefix.to_owned(), runtime: Mutex::new(Some(runtime)) })
    }

    fn path(&self, name: &str) -> Path {
        Path::from(format!("{}/{name}", self.prefix))
    }

    fn run<T: Send + 'static, F>(&self, request: impl FnOnce(AmazonS3) -> F) -> io::Result<T>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        let task = self.runtime.lock().as_ref().map(|runtime| runtime.spawn(request(self.client.clone())));
        match task.map(|task| block_on(tokio::task::unconstrained(task))) {
            Some(Ok(result)) => result.map_err(|error| to_io_error(&error)),
            Some(Err(error)) if error.is_panic() => {
                Err(invalid("the endpoint or the credentials have invalid characters"))
            }
            _ => Err(io::Error::other("the request was cancelled")),
        }
    }
}

/// Returns a builder with the settings of the `AWS_` variables. An empty one counts as unset, because templates often leave those.
fn from_variables(variables: impl Iterator<Item = (String, String)>) -> AmazonS3Builder {
    let set = variables.filter(|(name, value)| name.starts_with("AWS_") && !value.trim().is_empty());
    let known = set.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value)));
    // A bucket with Object Lock refuses a put without a checksum. The signature needs this one anyway.
    let builder = AmazonS3Builder::new().with_checksum_algorithm(Checksum::SHA256);
    known.fold(builder, |builder, (key, value)| builder.with_config(key, value))
}

/// Applies the settings to a builder that has those of the environment. It refuses what would be unsafe by default.
fn configure(mut builder: AmazonS3Builder, bucket: &str, settings: S3Settings<'_>) -> io::Result<AmazonS3Builder> {
    for (key, value) in [(Key::S3Endpoint, settings.endpoint), (Key::Region, settings.region)] {
        builder = if value.is_empty() { builder } else { builder.with_config(key, value) };
    }
    let get = |key| builder.get_config_value(&key).filter(|value| !value.is_empty());
    if let Some(endpoint) = get(Key::S3Endpoint).or(get(Key::Endpoint)) {
        let url =
            reqwest::Url::parse(&endpoint).ok().filter(|url| url.username().is_empty() && url.password().is_none());
        match url.as_ref().map(reqwest::Url::scheme) {
            Some("https") => {}
            Some("http") if settings.allows_http => {}
            Some("http") => {
                return Err(invalid("the endpoint uses plain HTTP: use HTTPS, or set replica.s3.allow.http"));
            }
            _ => return Err(invalid("the endpoint is not an https or http URL without credentials")),
        }
    }
    let mut keys = [Key::AccessKeyId, Key::SecretAccessKey, Key::Token].into_iter().filter_map(get);
    if settings.credentials.is_none() && keys.any(|key| key.contains(char::is_control)) {
        return Err(invalid("a variable with credentials has a line break or another control character"));
    }
    let is_header = |key| get(key).is_none_or(|value| is_plain(&value));
    if !is_header(Key::Region)
        || settings.credentials.is_none() && !(is_header(Key::AccessKeyId) && is_header(Key::Token))
    {
        return Err(invalid(
            "the region, the key id or the session token has a line break, a space or a non-ASCII character",
        ));
    }
    // These are the cases in which `object_store` does not fall back to the metadata service.
    let has_credentials = get(Key::AccessKeyId).is_some()
        || get(Key::WebIdentityTokenFile).and(get(Key::RoleArn)).is_some()
        || get(Key::ContainerCredentialsRelativeUri).is_some()
        || get(Key::ContainerCredentialsFullUri).and(get(Key::ContainerAuthorizationTokenFile)).is_some();
    if let Some(source) = settings.credentials {
        let (source, calls) = (source.clone(), Arc::new(Semaphore::new(CREDENTIAL_CALLS_MAX)));
        let timeout = CREDENTIALS_TIMEOUT.min(settings.request_timeout);
        builder = builder.with_credentials(Arc::new(Provider { source, calls, timeout }));
    } else if !has_credentials && !settings.uses_instance_credentials {
        return Err(invalid(
            "there are no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or replica.s3.instance.credentials",
        ));
    }
    let retry = RetryConfig { max_retries: 3, retry_timeout: 2 * settings.request_timeout, ..RetryConfig::default() };
    let builder = builder.with_bucket_name(bucket).with_allow_http(settings.allows_http).with_retry(retry);
    Ok(builder.with_conditional_put(S3ConditionalPut::ETagMatch))
}

/// Returns whether `text` can be part of a signature's header. `object_store` panics otherwise.
fn is_plain(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic())
}

impl Store for S3Store {
    fn create(&self, name: &str, bytes: &Bytes, transfer: &Arc<Transfer>) -> io::Result<()> {
        let (path, payload, mut options) = (self.path(name), bytes.clone().into(), PutOptions::from(PutMode::Create));
        options.extensions.insert(Upload { bytes: bytes.clone(), transfer: Arc::clone(transfer) });
        self.run(|client| async move { client.put_opts(&path, payload, options).await.map(drop) })
    }

    fn get(&self, name: &str, len_max: usize) -> io::Result<Bytes> {
        let mut earlier = Vec::new();
        loop {
            let range = earlier.len() as u64..len_max as u64;
            let (path, options) = (self.path(name), GetOptions::new().with_range(Some(range)));
            let read = self.run(|client| async move {
                let response = client.get_opts(&path, options).await?;
                // `GetResult::bytes` would refuse a response that has broken off.
                Ok((response.range.clone(), object_store::collect_bytes(response.into_stream(), None).await?))
            });
            let (range, part) = match read {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(earlier.into()), // it is empty
                read => read?,
            };
            // A download that has broken off continues where it was.
            let is_complete = part.is_empty() || range.end <= range.start + part.len() as u64;
            if is_complete && earlier.is_empty() {
                return Ok(part);
            }
            earlier.extend_from_slice(&part);
            if is_complete {
                return Ok(earlier.into());
            }
        }
    }

    fn list(&self, directory: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        let (prefix, offset) = (self.path(directory), self.path(&format!("{directory}/{after}")));
        self.run(|client| async move {
            let offset = Some(offset).filter(|offset| *offset != prefix);
            let listed = match &offset {
                None => client.list(Some(&prefix)),
                Some(offset) => client.list_with_offset(Some(&prefix), offset),
            };
            let objects = match listed.try_collect::<Vec<_>>().await {
                Err(object_store::Error::InvalidPath { .. }) => list_numbers(&client, &prefix, offset).await?.objects,
                objects => objects?,
            };
            let names = objects.iter().filter_map(|object| {
                let name = object.location.as_ref().strip_prefix(prefix.as_ref())?.strip_prefix('/')?;
                (!name.contains('/')).then(|| (name.to_owned(), object.size))
            });
            Ok(names.collect())
        })
    }

    fn list_directories(&self) -> io::Result<Vec<String>> {
        let prefix = self.path("");
        let found = self.run(|client| async move {
            match client.list_with_delimiter(Some(&prefix)).await {
                Err(object_store::Error::InvalidPath { .. }) => list_numbers(&client, &prefix, None).await,
                found => found,
            }
        })?;
        Ok(found.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    fn delete(&self, names: &[String]) -> io::Result<()> {
        let paths = stream::iter(names.iter().map(|name| Ok(self.path(name))).collect::<Vec<_>>()).boxed();
        self.run(|client| async move { client.delete_stream(paths).try_for_each(|_| std::future::ready(Ok(()))).await })
    }

    fn parallelism(&self) -> usize {
        8
    }

    fn cancel(&self) {
        // Dropping a runtime would wait for the application's provider, and panics inside another runtime.
        if let Some(runtime) = self.runtime.lock().take() {
            runtime.shutdown_background();
        }
    }
}

/// Lists only the names in `directory` that start as ours do. An ordinary listing fails as a whole if another program has left a key
/// that `object_store` rejects, such as one with two slashes in a row.
async fn list_numbers(client: &AmazonS3, directory: &Path, after: Option<Path>) -> object_store::Result<ListResult> {
    let prefix = format!("{directory}/000");
    let options =
        PaginatedListOptions { offset: after.map(String::from), delimiter: Some("/".into()), ..Default::default() };
    let list = |page_token| {
        client.list_paginated(
            Some(prefix.trim_start_matches('/')),
            PaginatedListOptions { page_token, ..options.clone() },
        )
    };
    let mut all = list(None).await?;
    while let Some(token) = all.page_token.take() {
        let page = list(Some(token)).await?;
        all.result.objects.extend(page.result.objects);
        all.result.common_prefixes.extend(page.result.common_prefixes);
        all.page_token = page.page_token;
    }
    Ok(all.result)
}

impl Drop for S3Store {
    fn drop(&mut self) {
        self.cancel();
    }
}

#[derive(Debug)]
struct Provider {
    source: CredentialSource,
    calls: Arc<Semaphore>,
    timeout: Duration,
}

impl CredentialProvider for Provider {
    type Credential = AwsCredential;

    fn get_credential<'a: 'b, 'b>(&'a self) -> BoxFuture<'b, object_store::Result<Arc<AwsCredential>>> {
        let (source, calls) = (Arc::clone(&self.source.0), Arc::clone(&self.calls));
        let call = async move {
            let permit = calls.acquire_owned().await;
            let keys = tokio::task::spawn_blocking(move || (source(), permit).0).await;
            keys.unwrap_or_else(|_| Err(io::Error::other("a panic")))
        };
        Box::pin(async move {
            let timed_out = |_| Err(io::Error::other(format!("it has timed out after {:?}", self.timeout)));
            let keys = tokio::time::timeout(self.timeout, call).await.unwrap_or_else(timed_out);
            let keys = keys.and_then(|keys| {
                match is_plain(&keys.access_key_id) && keys.session_token.iter().all(|it| is_plain(it)) {
                    true => Ok(keys),
                    false => Err(invalid("the key id or the session token has invalid characters")),
                }
            });
            let keys = keys.map_err(|error| generic_error(failure::Failure::of_provider(&error)))?;
            let (key_id, secret_key, token) = (keys.access_key_id, keys.secret_access_key, keys.session_token);
            Ok(Arc::new(AwsCredential { key_id, secret_key, token }))
        })
    }
}

fn generic_error(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> object_store::Error {
    object_store::Error::Generic { store: "S3", source: source.into() }
}

fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason.into())
}

#[cfg(test)]
mod tests {
    use object_store::ClientConfigKey;

    use super::*;
    use crate::config::{BrokerConfig, S3Credentials};

    #[test]
    fn credentials_with_a_line_break_are_refused() {
        let environment = [(Key::AccessKeyId, "id\r"), (Key::SecretAccessKey, "secret")];
        assert!(configured(&environment, BrokerConfig::new()).map(drop).unwrap_err().contains("line break"));
        let environment = [&KEYS[..], &[(Key::Region, "eu-west-1\r")]].concat();
        assert!(configured(&environment, BrokerConfig::new()).map(drop).unwrap_err().contains("the region"));
    }

    /// These tests only inspect the builder. They never build a client.
    fn configured(environment: &[(Key, &str)], config: BrokerConfig) -> Result<AmazonS3Builder, String> {
        let builder =
            environment.iter().fold(AmazonS3Builder::new(), |builder, (key, value)| builder.with_config(*key, *value));
        configure(builder, "bucket", config.get_replica_s3()).map_err(|error| error.to_string())
    }

    const KEYS: [(Key, &str); 2] = [(Key::AccessKeyId, "id"), (Key::SecretAccessKey, "secret")];

    #[test]
    fn empty_variables_count_as_unset() {
        let names =
            ["AWS_REGION", "AWS_SESSION_TOKEN", "AWS_ENDPOINT_URL", "AWS_ACCESS_KEY_ID", "AWS_CHECKSUM_ALGORITHM"];
        let variables = names.into_iter().map(|name| (name, "")).chain([("AWS_DEFAULT_REGION", "eu-west-1")]);
        let builder = from_variables(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let values =
            [Key::Region, Key::Token, Key::Endpoint, Key::AccessKeyId].map(|key| builder.get_config_value(&key));
        assert_eq!(values, [Some("eu-west-1".to_owned()), None, None, None]);
        assert_eq!(builder.get_config_value(&Key::Checksum).unwrap(), "sha256");
    }

    #[test]
    fn metadata_service_is_used_only_on_request() {
        let incomplete = [
            vec![],
            vec![(Key::AccessKeyId, "")],
            vec![(Key::RoleArn, "role")],
            vec![(Key::ContainerCredentialsFullUri, "u")],
        ];
        for environment in incomplete {
            assert!(configured(&environment, BrokerConfig::new()).unwrap_err().contains("no credentials"));
            configured(&environment, BrokerConfig::new().replica_s3_instance_credentials(true)).unwrap();
            configured(&environment, BrokerConfig::new().replica_s3_credentials(|| Ok(S3Credentials::new("a", "b"))))
                .unwrap();
        }
        configured(&KEYS, BrokerConfig::new()).unwrap();
    }

    #[test]
    fn plain_http_is_used_only_on_request() {
        let (allow_http, local) = (Key::Client(ClientConfigKey::AllowHttp), "http://127.0.0.1:1");
        let environment = [&KEYS[..], &[(allow_http, "true")]].concat();
        let builder = configured(&environment, BrokerConfig::new()).unwrap();
        assert_eq!(builder.get_config_value(&allow_http).unwrap(), "false");
        let with_endpoint = [&environment[..], &[(Key::Endpoint, local)]].concat();
        assert!(configured(&with_endpoint, BrokerConfig::new()).unwrap_err().contains("plain HTTP"));
        assert!(configured(&KEYS, BrokerConfig::new().replica_s3_endpoint(local)).unwrap_err().contains("plain HTTP"));
        configured(&with_endpoint, BrokerConfig::new().replica_s3_allow_http(true)).unwrap();
    }

    #[test]
    fn environment_cannot_switch_off_exclusive_creation() {
        let builder =
            configured(&[&KEYS[..], &[(Key::ConditionalPut, "disabled")]].concat(), BrokerConfig::new()).unwrap();
        assert_eq!(builder.get_config_value(&Key::ConditionalPut).unwrap(), "etag");
    }
}
