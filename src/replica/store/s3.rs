//! A replica in S3-compatible storage, through the crate `object_store`.
//!
//! Requests run on a private runtime, so the caller can be any thread, including one of the application's runtime.

use std::error::Error as StdError;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, S3ConditionalPut};
use object_store::client::{HttpClient, HttpConnector};
use object_store::path::Path;
use object_store::{ClientConfigKey, ClientOptions, CredentialProvider, GetOptions, ObjectStore, PutMode, RetryConfig};
use tokio::runtime::Runtime;
use tokio_rustls::rustls;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

use super::Store;
use crate::config::{CredentialSource, S3Settings};
use crate::sync::Arc;
use crate::sync::native::Mutex;
use crate::wait::block_on;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct S3Store {
    client: AmazonS3,
    prefix: String,
    /// `None` after a cancellation.
    runtime: Mutex<Option<Runtime>>,
}

impl S3Store {
    pub(super) fn new(bucket: &str, prefix: &str, settings: S3Settings<'_>) -> io::Result<Self> {
        let builder = configure(AmazonS3Builder::from_env(), bucket, settings)?;
        let client = builder.with_http_connector(Connector(settings.request_timeout)).build();
        let client =
            client.map_err(|error| invalid(format!("the AWS_ variables are invalid: {}", describe(&error))))?;
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(2).thread_name("thalweg-s3").enable_all().build()?;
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
    // These are the cases in which `object_store` does not fall back to the metadata service.
    let has_credentials = get(Key::AccessKeyId).is_some()
        || get(Key::WebIdentityTokenFile).and(get(Key::RoleArn)).is_some()
        || get(Key::ContainerCredentialsRelativeUri).is_some()
        || get(Key::ContainerCredentialsFullUri).and(get(Key::ContainerAuthorizationTokenFile)).is_some();
    if let Some(source) = settings.credentials {
        builder = builder.with_credentials(Arc::new(Provider(source.clone())));
    } else if !has_credentials && !settings.uses_instance_credentials {
        return Err(invalid(
            "there are no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or replica.s3.instance.credentials",
        ));
    }
    // The writer has its own backoff. These retries keep one failed request from failing a restore.
    let retry = RetryConfig { max_retries: 3, retry_timeout: 2 * settings.request_timeout, ..RetryConfig::default() };
    let builder = builder.with_bucket_name(bucket).with_allow_http(settings.allows_http).with_retry(retry);
    Ok(builder.with_conditional_put(S3ConditionalPut::ETagMatch))
}

impl Store for S3Store {
    fn create(&self, name: &str, bytes: &Bytes) -> io::Result<()> {
        let (path, payload) = (self.path(name), bytes.clone().into());
        self.run(|client| async move { client.put_opts(&path, payload, PutMode::Create.into()).await.map(drop) })
    }

    fn get(&self, name: &str, len_max: usize) -> io::Result<Bytes> {
        let (path, options) = (self.path(name), GetOptions::new().with_range(Some(0..len_max as u64)));
        let response = self.run(|client| async move {
            match client.get_opts(&path, options).await {
                Err(error) if error_code(&error).as_deref() == Some("InvalidRange") => Ok(None), // it is empty
                response => response.map(Some),
            }
        })?;
        let Some(response) = response else { return Ok(Bytes::new()) };
        // The caller's thread allocates, so that its next pack reuses this memory. Each of the runtime's threads would keep its own.
        let buffer = Vec::with_capacity(len_max.min(response.range.end.saturating_sub(response.range.start) as usize));
        let append = |mut buffer: Vec<u8>, chunk: Bytes| {
            buffer.extend_from_slice(&chunk);
            std::future::ready(Ok(buffer))
        };
        self.run(|_| response.into_stream().try_fold(buffer, append)).map(Bytes::from)
    }

    fn list(&self, directory: &str, after: &str) -> io::Result<Vec<(String, u64)>> {
        let (prefix, offset) = (self.path(directory), self.path(&format!("{directory}/{after}")));
        self.run(|client| async move {
            let objects = if prefix == offset {
                client.list(Some(&prefix))
            } else {
                client.list_with_offset(Some(&prefix), &offset)
            };
            let names = objects.try_filter_map(|object| {
                let name = object.location.as_ref().strip_prefix(prefix.as_ref()).and_then(|it| it.strip_prefix('/'));
                std::future::ready(Ok(name
                    .filter(|name| !name.contains('/'))
                    .map(|name| (name.to_owned(), object.size))))
            });
            names.try_collect().await
        })
    }

    fn list_directories(&self) -> io::Result<Vec<String>> {
        let prefix = self.path("");
        let found = self.run(|client| async move { client.list_with_delimiter(Some(&prefix)).await })?;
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

impl Drop for S3Store {
    fn drop(&mut self) {
        self.cancel();
    }
}

impl fmt::Debug for S3Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Store").finish_non_exhaustive() // the client has credentials
    }
}

/// Builds HTTP clients. The default connector would panic unless the application has installed a TLS provider for the process.
#[derive(Debug)]
struct Connector(Duration);

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        #[allow(deprecated, reason = "ring lacks post-quantum key exchange, but compiles much faster")]
        let provider = CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(ring::default_provider()));
        let tls = rustls::ClientConfig::builder_with_provider(provider);
        let tls = tls.with_safe_default_protocol_versions().map_err(generic_error)?;
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() == Some("true");
        let client = reqwest::Client::builder()
            .tls_backend_preconfigured(tls.with_root_certificates(roots).with_no_client_auth())
            .https_only(!allows_http)
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(self.0);
        client.build().map(HttpClient::new).map_err(generic_error)
    }
}

#[derive(Debug)]
struct Provider(CredentialSource);

impl CredentialProvider for Provider {
    type Credential = AwsCredential;

    fn get_credential<'a: 'b, 'b>(&'a self) -> BoxFuture<'b, object_store::Result<Arc<AwsCredential>>> {
        let source = Arc::clone(&self.0.0);
        Box::pin(async move {
            let keys = tokio::task::spawn_blocking(move || source())
                .await
                .unwrap_or_else(|_| Err(io::Error::other("a panic")));
            let keys =
                keys.map_err(|error| generic_error(format!("the provider of credentials has failed: {error}")))?;
            let (key_id, secret_key, token) = (keys.access_key_id, keys.secret_access_key, keys.session_token);
            Ok(Arc::new(AwsCredential { key_id, secret_key, token }))
        })
    }
}

fn generic_error(source: impl Into<Box<dyn StdError + Send + Sync>>) -> object_store::Error {
    object_store::Error::Generic { store: "S3", source: source.into() }
}

fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason.into())
}

/// Returns the code in the body of an error response, such as `NoSuchBucket`.
fn error_code(error: &object_store::Error) -> Option<String> {
    let text = error.to_string();
    let code = text.split_once("<Code>")?.1.split_once("</Code>")?.0;
    (code.len() <= 64 && code.bytes().all(|byte| byte.is_ascii_alphanumeric())).then(|| code.to_owned())
}

fn status_code(error: &object_store::Error) -> Option<u16> {
    error.to_string().split_once("status code: ")?.1.get(..3)?.parse().ok()
}

/// Describes an error without the body of its response, in which a store can repeat the key id and the session token.
fn describe(error: &object_store::Error) -> String {
    let Some(status) = status_code(error) else {
        let causes = std::iter::successors(Some(error as &dyn StdError), |error| (*error).source());
        let cause = causes.last().map(ToString::to_string).unwrap_or_default();
        return cause.split('<').next().unwrap_or_default().to_owned();
    };
    let code = error_code(error).unwrap_or_default();
    let advice = match (status, &*code) {
        (_, "NoSuchBucket") => "the bucket does not exist",
        (_, "RequestTimeTooSkewed") => "the clock of this machine is wrong",
        (401 | 403, _) | (_, "InvalidToken" | "ExpiredToken" | "InvalidTokenId") => {
            "the credentials are rejected, or lack a permission"
        }
        (301 | 307, _) | (_, "AuthorizationHeaderMalformed") => "the bucket may be in another region",
        _ => "the request has failed",
    };
    format!("{advice} (HTTP {})", format!("{status} {code}").trim_end())
}

fn to_io_error(error: &object_store::Error) -> io::Error {
    let code = error_code(error);
    let kind = match (error, status_code(error), code.as_deref()) {
        (_, _, Some("RequestTimeout" | "ConditionalRequestConflict")) | (_, Some(408 | 409 | 429), _) => {
            io::ErrorKind::Other
        }
        (object_store::Error::AlreadyExists { .. }, ..) => io::ErrorKind::AlreadyExists,
        (object_store::Error::NotFound { .. }, _, Some("NoSuchKey")) => io::ErrorKind::NotFound,
        (_, Some(300..=499 | 501), _) => io::ErrorKind::InvalidInput,
        _ => io::ErrorKind::Other,
    };
    let advice = if status_code(error).is_none() { "; check the network and the endpoint's URL" } else { "" };
    io::Error::new(kind, describe(error) + advice)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{BrokerConfig, S3Credentials};

    #[test]
    fn credentials_with_a_line_break_are_refused() {
        let environment = [(Key::AccessKeyId, "id\r"), (Key::SecretAccessKey, "secret")];
        assert!(configured(&environment, BrokerConfig::new()).map(drop).unwrap_err().contains("line break"));
    }

    /// These tests only inspect the builder. They never build a client.
    fn configured(environment: &[(Key, &str)], config: BrokerConfig) -> Result<AmazonS3Builder, String> {
        let builder =
            environment.iter().fold(AmazonS3Builder::new(), |builder, (key, value)| builder.with_config(*key, *value));
        configure(builder, "bucket", config.get_replica_s3()).map_err(|error| error.to_string())
    }

    const KEYS: [(Key, &str); 2] = [(Key::AccessKeyId, "id"), (Key::SecretAccessKey, "secret")];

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
