//! The location and the credentials of a broker's replica.

use std::path::PathBuf;
#[cfg(feature = "s3")]
use std::time::Duration;
use std::{fmt, io};

use super::settings::BrokerConfig;
use crate::config::keys::invalid_config_error;
use crate::error::Result;
use crate::sync::Arc;

/// Where a replica is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaLocation<'a> {
    Directory(PathBuf),
    S3 { bucket: &'a str, prefix: &'a str },
}

/// The settings of an S3-compatible store. An empty text means the default.
#[derive(Clone, Copy, Debug)]
#[cfg(feature = "s3")]
pub(crate) struct S3Settings<'a> {
    pub(crate) endpoint: &'a str,
    pub(crate) region: &'a str,
    pub(crate) allows_http: bool,
    pub(crate) uses_instance_credentials: bool,
    pub(crate) request_timeout: Duration,
    pub(crate) credentials: Option<&'a CredentialSource>,
}

/// The keys for an S3-compatible store. `Debug` does not show them.
#[derive(Clone)]
#[cfg_attr(not(feature = "s3"), expect(dead_code, reason = "only that store reads them"))]
pub struct S3Credentials {
    pub(crate) access_key_id: String,
    pub(crate) secret_access_key: String,
    pub(crate) session_token: Option<String>,
}

impl S3Credentials {
    /// Creates permanent credentials.
    pub fn new(access_key_id: impl Into<String>, secret_access_key: impl Into<String>) -> Self {
        let (access_key_id, secret_access_key) = (access_key_id.into(), secret_access_key.into());
        S3Credentials { access_key_id, secret_access_key, session_token: None }
    }

    /// Adds the token of temporary credentials.
    pub fn session_token(self, token: impl Into<String>) -> Self {
        S3Credentials { session_token: Some(token.into()), ..self }
    }
}

impl fmt::Debug for S3Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Credentials").finish_non_exhaustive()
    }
}

/// The application's function that returns current credentials.
#[derive(Clone)]
pub(crate) struct CredentialSource(pub(crate) Arc<dyn Fn() -> io::Result<S3Credentials> + Send + Sync>);

impl fmt::Debug for CredentialSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CredentialSource")
    }
}

impl PartialEq for CredentialSource {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for CredentialSource {}

// `BrokerConfig` has always been unwind safe. A panic of the function only fails the request that has called it.
impl std::panic::UnwindSafe for CredentialSource {}
impl std::panic::RefUnwindSafe for CredentialSource {}

impl BrokerConfig {
    /// Takes the credentials for an S3-compatible [replica](crate::manual::replica) from `provider`, instead of the environment.
    ///
    /// A background thread calls it before each request, so it can return fresh credentials at any time. It may block, but should
    /// cache what is slow to get. Its error fails the request, and so does a call that takes more than ten seconds, or more than
    /// `replica.s3.request.timeout.ms`.
    ///
    /// ```
    /// use thalweg::config::{BrokerConfig, S3Credentials};
    ///
    /// let config = BrokerConfig::new().replica_s3_credentials(|| {
    ///     let secret = std::fs::read_to_string("/run/secrets/backup")?;
    ///     Ok(S3Credentials::new("backup", secret.trim()))
    /// });
    /// # assert_ne!(config, BrokerConfig::new());
    /// ```
    pub fn replica_s3_credentials(
        mut self,
        provider: impl Fn() -> io::Result<S3Credentials> + Send + Sync + 'static,
    ) -> Self {
        self.replica_s3_credentials = Some(CredentialSource(Arc::new(provider)));
        self
    }

    #[cfg(feature = "s3")]
    pub(crate) fn get_replica_s3(&self) -> S3Settings<'_> {
        S3Settings {
            endpoint: &self.replica_s3_endpoint,
            region: &self.replica_s3_region,
            allows_http: self.replica_s3_allow_http,
            uses_instance_credentials: self.replica_s3_instance_credentials,
            request_timeout: self.replica_s3_request_timeout,
            credentials: self.replica_s3_credentials.as_ref(),
        }
    }

    /// Parses `replica.url`. Returns `None` if it is not set.
    pub(crate) fn get_replica_location(&self) -> Result<Option<ReplicaLocation<'_>>> {
        let url = self.replica_url.as_str();
        let invalid = |expected| Err(invalid_config_error("replica.url", &without_secrets(url), expected));
        let is_name = |name: &str, more: &str| {
            !["", ".", ".."].contains(&name) && name.chars().all(|it| it.is_ascii_alphanumeric() || more.contains(it))
        };
        match url.split_once(':').filter(|(scheme, _)| 1 < scheme.len() && is_name(scheme, "+")) {
            _ if url.is_empty() => Ok(None),
            _ if url.contains(char::is_control) || url != url.trim() => {
                invalid("no control characters or outer spaces")
            }
            None => Ok(Some(ReplicaLocation::Directory(url.into()))),
            Some((scheme, rest)) => match (&*scheme.to_ascii_lowercase(), rest.strip_prefix("//")) {
                ("file", Some(path)) if path.starts_with('/') => Ok(Some(ReplicaLocation::Directory(path.into()))),
                ("s3", Some(path)) if path.contains(['@', '?']) => invalid(
                    "no credentials or query: set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and replica.s3.endpoint",
                ),
                ("s3", Some(path)) => {
                    let (bucket, prefix) =
                        path.trim_end_matches('/').split_once('/').unwrap_or((path.trim_end_matches('/'), ""));
                    match is_name(bucket, ".-_") && prefix.split_terminator('/').all(|part| is_name(part, ".-_=")) {
                        true => Ok(Some(ReplicaLocation::S3 { bucket, prefix })),
                        false => invalid("s3://bucket/prefix, with names of letters, digits, '.', '-' and '_'"),
                    }
                }
                _ => invalid(
                    "a directory, file:///path or s3://bucket/prefix; a server's address is replica.s3.endpoint",
                ),
            },
        }
    }

    pub(super) fn check_replica(&self) -> Result<()> {
        let (endpoint, region) = (&self.replica_s3_endpoint, &self.replica_s3_region);
        let host = endpoint.strip_prefix("https://").or(endpoint.strip_prefix("http://"));
        let is_plain =
            |host: &str| !host.is_empty() && host.chars().all(|it| it.is_ascii_graphic() && !"@?#".contains(it));
        if !endpoint.is_empty() && !host.is_some_and(is_plain) {
            let expected = "an https or http URL without credentials or query";
            return Err(invalid_config_error("replica.s3.endpoint", &without_secrets(endpoint), expected));
        }
        if !region.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it)) {
            return Err(invalid_config_error("replica.s3.region", region, "a name such as eu-central-1"));
        }
        if self.replica_restore_if_missing && self.replica_url.is_empty() {
            return Err(invalid_config_error("replica.restore.if.missing", "true", "false, unless replica.url is set"));
        }
        self.get_replica_location().map(drop)
    }
}

/// Hides the parts of a URL in which people put credentials.
fn without_secrets(url: &str) -> String {
    let (scheme, rest) = url.find("://").map_or(("", url), |at| url.split_at(at + 3));
    let (user, rest) = rest.rsplit_once('@').map_or(("", rest), |(_, rest)| ("***@", rest));
    match rest.split_once('?') {
        _ if url.find('?') < url.rfind('@') && url.contains('?') => format!("{scheme}***"),
        Some((path, _)) => format!("{scheme}{user}{path}?***"),
        None => format!("{scheme}{user}{rest}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_key_is_refused_but_one_of_kafka_is_not() {
        for (key, meant) in [("replica.ulr", "replica.url"), ("replica.s3.endpont", "replica.s3.endpoint")] {
            assert!(BrokerConfig::from_properties([(key, "x")]).unwrap_err().to_string().ends_with(meant));
        }
        BrokerConfig::from_properties([("replica.fetch.max.bytes", "1"), ("replica.lag.time.max.ms", "1")]).unwrap();
    }

    #[test]
    fn urls_are_parsed_or_refused_without_their_secrets() {
        let s3 = |bucket, prefix| Some(ReplicaLocation::S3 { bucket, prefix });
        let directory = |path: &str| Some(ReplicaLocation::Directory(path.into()));
        for (url, location) in [
            ("", None),
            ("/mnt/Backup", directory("/mnt/Backup")),
            ("C:\\backup", directory("C:\\backup")),
            ("./a:b", directory("./a:b")),
            ("file:///mnt/a b", directory("/mnt/a b")),
            ("s3://bucket", s3("bucket", "")),
            ("S3://bucket/", s3("bucket", "")),
            ("s3://bucket/a/B/", s3("bucket", "a/B")),
        ] {
            assert_eq!(BrokerConfig::new().replica_url(url).get_replica_location().unwrap(), location, "{url}");
        }
        let with_secrets = [
            "s3://key:HUNTER@b/p",
            "s3://key:HUN/TER@b",
            "s3://b?secret=HUNTER",
            "https://k:HUNTER@h",
            "s3://b?k=a@HUNTER",
        ];
        for url in ["s3://", "s3:/b", "s3:///p", "s3://b/../p", "s3://b//p", "file://a", "gs://b", "/a\nb"]
            .into_iter()
            .chain(with_secrets)
        {
            for config in [BrokerConfig::new().replica_url(url), BrokerConfig::new().replica_s3_endpoint(url)] {
                let error = config.check().unwrap_err().to_string();
                assert!(error.starts_with("replica.") && !error.contains("HUN"), "{error}");
            }
        }
    }
}
