//! The HTTP requests to a bucket. They time out only if no byte moves, and are repeated if their failure may pass.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::StatusCode;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::rustls;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

use super::failure::{Failure, describe};
use super::generic_error;
use crate::random::random_u64;
use crate::replica::format::PACK_BYTES_MAX;
use crate::replica::store::{Access, Transfer};
use crate::sync::{Arc, AtomicBool, Ordering};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The time limit of a request for credentials.
const ORDINARY_TIMEOUT: Duration = Duration::from_secs(10);

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// How long every request is repeated. After that, the writer reports the failure and has its own backoff.
const BRIEF_PATIENCE: Duration = Duration::from_secs(1);

/// How long a reader repeats a request to a store that has never answered.
const FIRST_PATIENCE: Duration = Duration::from_secs(10);

/// How long a reader waits for the start of a response before it first repeats the request. That doubles each time.
const FIRST_WAIT: Duration = Duration::from_secs(3);

/// For how many request timeouts a reader repeats a request, once the store has served it.
const READER_TIMEOUTS: u32 = 5;

/// The size of the parts whose departure counts as progress.
const PART_BYTES: usize = 16 << 10;

/// The body of a put, as an extension of its request.
#[derive(Clone)]
pub(super) struct Upload {
    pub(super) bytes: Bytes,
    pub(super) transfer: Arc<Transfer>,
}

/// Builds HTTP clients. The default connector would panic unless the application has installed a TLS provider for the process.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    tls: rustls::ClientConfig,
    /// The request timeout and the user of a bucket's client.
    bucket: Option<(Duration, Access)>,
}

impl Connector {
    pub(super) fn new() -> io::Result<Self> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        #[allow(deprecated, reason = "ring lacks post-quantum key exchange, but compiles much faster")]
        let provider = CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(ring::default_provider()));
        let tls = rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let tls = tls.map_err(io::Error::other)?.with_root_certificates(roots).with_no_client_auth();
        Ok(Connector { tls, bucket: None })
    }

    pub(super) fn for_bucket(self, timeout: Duration, access: Access) -> Self {
        Connector { bucket: Some((timeout, access)), ..self }
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() == Some("true");
        let builder = reqwest::Client::builder()
            .tls_backend_preconfigured(self.tls.clone())
            .https_only(!allows_http)
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT);
        let client = match self.bucket {
            None => builder.timeout(ORDINARY_TIMEOUT).build().map(HttpClient::new),
            Some((timeout, access)) => builder.build().map(|client| {
                let (has_served, is_waiting) = Default::default();
                HttpClient::new(BucketClient { client, timeout, access, has_served, is_waiting })
            }),
        };
        client.map_err(generic_error)
    }
}

#[derive(Debug)]
struct BucketClient {
    client: reqwest::Client,
    /// How long a request may make no progress.
    timeout: Duration,
    access: Access,
    has_served: AtomicBool,
    /// Whether a long wait for the store has been logged, and has not ended.
    is_waiting: AtomicBool,
}

impl HttpService for BucketClient {
    fn call<'a: 'b, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>> {
        Box::pin(async move { self.repeat(request).await.map_err(|it| HttpError::new(HttpErrorKind::Unknown, it)) })
    }
}

impl BucketClient {
    async fn repeat(&self, request: HttpRequest) -> Result<HttpResponse, Failure> {
        let (started, mut backoff) = (Instant::now(), BACKOFF_MIN);
        let mut wait = if self.access == Access::Read { FIRST_WAIT.min(self.timeout) } else { self.timeout };
        loop {
            let failure = match self.exchange(&request, wait).await {
                Err(failure) if failure.may_pass() => failure,
                result => {
                    self.has_served.store(true, Ordering::Relaxed);
                    self.is_waiting.store(false, Ordering::Relaxed);
                    return result;
                }
            };
            // A restore has its downloads to lose. A store that has never answered is more likely to be misspelled than busy.
            let patience = match (self.access, self.has_served.load(Ordering::Relaxed), failure.is_response) {
                (Access::Read, true, _) => READER_TIMEOUTS * self.timeout,
                (Access::Read, false, true) => self.timeout,
                (Access::Read, false, false) => FIRST_PATIENCE.min(self.timeout),
                (Access::Write, ..) => BRIEF_PATIENCE,
            };
            let is_abandoned = request.extensions().get::<Upload>().is_some_and(|it| it.transfer.is_abandoned());
            if is_abandoned || patience <= started.elapsed() {
                return Err(failure);
            }
            if Duration::from_secs(2) < started.elapsed() && !self.is_waiting.swap(true, Ordering::Relaxed) {
                tracing::warn!("waiting up to {patience:?} for the store of the replica: {failure}");
            }
            sleep(backoff / 2 + backoff * (random_u64() % 512) as u32 / 1024).await;
            (backoff, wait) = ((2 * backoff).min(BACKOFF_MAX), (2 * wait).min(self.timeout));
        }
    }

    /// Makes one request, and reads its response. If a part of an object breaks off, the response has what has arrived.
    async fn exchange(&self, request: &HttpRequest, wait: Duration) -> Result<HttpResponse, Failure> {
        let mut response = self.send(request, wait).await?;
        let expected = response.content_length().unwrap_or(0).min(2 * PACK_BYTES_MAX as u64);
        let mut body = Vec::with_capacity(expected as usize);
        loop {
            let failure = match timeout(self.timeout, response.chunk()).await {
                Ok(Ok(Some(chunk))) => {
                    body.extend_from_slice(&chunk);
                    continue;
                }
                Ok(Ok(None)) => break,
                Ok(Err(error)) => Failure::of_network(describe(&error.without_url())),
                Err(_) => timed_out(self.timeout),
            };
            if response.status() == StatusCode::PARTIAL_CONTENT && !body.is_empty() {
                break;
            }
            return Err(failure);
        }
        let (status, headers) = (response.status(), std::mem::take(response.headers_mut()));
        Failure::of_response(request, status, &headers, &body).map_or(Ok(()), Err)?;
        let mut response = HttpResponse::new(Bytes::from(body).into());
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        Ok(response)
    }

    /// Sends a request, and waits for the start of its response until it has made no progress for `wait`.
    async fn send(&self, request: &HttpRequest, wait: Duration) -> Result<reqwest::Response, Failure> {
        let upload = request.extensions().get::<Upload>().cloned();
        let transfer = upload.as_ref().map(|upload| Arc::clone(&upload.transfer)).unwrap_or_default();
        let body = match upload {
            Some(Upload { mut bytes, transfer }) => {
                reqwest::Body::wrap_stream(stream::iter(std::iter::from_fn(move || {
                    transfer.progress.fetch_add(1, Ordering::Relaxed);
                    (!bytes.is_empty()).then(|| Ok::<_, Infallible>(bytes.split_to(bytes.len().min(PART_BYTES))))
                })))
            }
            None => request.body().as_bytes().cloned().unwrap_or_default().into(),
        };
        let outgoing = self.client.request(request.method().clone(), request.uri().to_string());
        let mut response = pin!(outgoing.headers(request.headers().clone()).body(body).send());
        let mut progress = (transfer.progress.load(Ordering::Relaxed), Instant::now());
        loop {
            if let Ok(result) = timeout((wait / 4).min(Duration::from_millis(250)), &mut response).await {
                return result.map_err(|error| Failure::of_network(describe(&error.without_url())));
            }
            let seen = transfer.progress.load(Ordering::Relaxed);
            if seen != progress.0 {
                progress = (seen, Instant::now());
            }
            if transfer.is_abandoned() || wait <= progress.1.elapsed() {
                return Err(timed_out(wait));
            }
        }
    }
}

fn timed_out(time: Duration) -> Failure {
    Failure::of_network(format_args!("the request has timed out after {time:?} without progress"))
}
