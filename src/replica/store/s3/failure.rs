//! Why a request to S3 has failed, in the store's own words and with advice.

use std::error::Error as StdError;
use std::{fmt, io};

use object_store::client::HttpRequest;
use reqwest::header::{AUTHORIZATION, HeaderMap, IF_NONE_MATCH, RANGE};
use reqwest::{Method, StatusCode};

/// The most characters of a store's message that an error repeats.
const MESSAGE_CHARS_MAX: usize = 400;

/// A failed request. It travels through `object_store` as the source of its error.
#[derive(Debug)]
pub(super) struct Failure {
    /// `Other` means that the failure may pass, and `UnexpectedEof` that an object is shorter than the start of a range.
    kind: io::ErrorKind,
    text: String,
    /// Whether the store has answered.
    pub(super) is_response: bool,
}

impl Failure {
    /// Creates a transient failure of a request that the store has not answered.
    fn without_response(text: String) -> Self {
        Failure { kind: io::ErrorKind::Other, text, is_response: false }
    }

    pub(super) fn may_pass(&self) -> bool {
        self.kind == io::ErrorKind::Other
    }

    pub(super) fn of_network(cause: impl fmt::Display) -> Self {
        Failure::without_response(format!("{cause}; check the network and the endpoint's URL"))
    }

    pub(super) fn of_provider(error: &io::Error) -> Self {
        Failure::without_response(format!("the provider of credentials has failed: {error}"))
    }

    /// Returns the failure that a response reports, if any. A deletion of several objects reports it with the status 200.
    pub(super) fn of_response(
        request: &HttpRequest,
        status: StatusCode,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Option<Self> {
        let (method, sent) = (request.method(), request.headers());
        let is_deletion = matches!(*method, Method::POST | Method::DELETE);
        if status == StatusCode::PARTIAL_CONTENT {
            return None;
        }
        let body = String::from_utf8_lossy(body);
        if status.is_success() && !(is_deletion && body.contains("<Error>")) {
            // A page from a proxy would pass for an empty listing, or for a stored object.
            let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type="));
            let is_foreign = match is_listing {
                true => !body.contains("<ListBucketResult"),
                false => sent.contains_key(RANGE) || body.to_ascii_lowercase().contains("<html"),
            };
            let text = "the response is not that of an S3 store: check the endpoint's URL, and any proxy".to_owned();
            return is_foreign.then_some(Failure::without_response(text));
        }
        let is_name =
            |name: &&str| name.len() <= 64 && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it));
        let (status, code) = (status.as_u16(), element(&body, "Code").filter(is_name).unwrap_or_default());
        let is_conditional = sent.contains_key(IF_NONE_MATCH);
        let kind = match (status, code) {
            (_, "RequestTimeout" | "ConditionalRequestConflict" | "SlowDown" | "InternalError") => io::ErrorKind::Other,
            (304 | 412, _) if is_conditional => io::ErrorKind::AlreadyExists,
            (404, "NoSuchKey") => io::ErrorKind::NotFound,
            (_, "InvalidRange") => io::ErrorKind::UnexpectedEof,
            (408 | 409 | 413 | 429, _) => io::ErrorKind::Other,
            (..=499 | 501, _) => io::ErrorKind::InvalidInput,
            _ => io::ErrorKind::Other,
        };
        let region = headers.get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
        let advice = match (status, code) {
            (_, "NoSuchBucket") => "the bucket does not exist".to_owned(),
            (_, "RequestTimeTooSkewed") => "the clock of this machine is wrong".to_owned(),
            (_, "InvalidObjectState") => {
                let class = element(&body, "StorageClass").filter(is_name).unwrap_or("of an archive");
                format!(
                    "the object is in the storage class {class}, which cannot be read: restore it, and remove the \
                     lifecycle rule that archives objects"
                )
            }
            (301 | 307, _) | (_, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException") => {
                match region.or(element(&body, "Region")).filter(is_name) {
                    Some(region) => format!("the bucket is in the region {region}: set replica.s3.region"),
                    None => "the bucket may be in another region: check replica.s3.region".to_owned(),
                }
            }
            _ if is_deletion && kind == io::ErrorKind::InvalidInput => {
                "the store refuses to delete expired objects: check the permission s3:DeleteObject, and any lock"
                    .to_owned()
            }
            (401 | 403, _) | (_, "InvalidToken" | "ExpiredToken" | "InvalidTokenId") => {
                "the credentials are rejected, or lack a permission".to_owned()
            }
            (501, _) | (_, "NotImplemented") if is_conditional => {
                "the store may lack conditional puts with `If-None-Match`, which keep two writers apart".to_owned()
            }
            (507, _) => format!("the store is full{}", super::super::FULL_STORE_ADVICE),
            (429, _) | (_, "SlowDown") => "the store is throttling requests".to_owned(),
            _ => "the request has failed".to_owned(),
        };
        let message = element(&body, "Message").map(|message| format!(": {}", without_credentials(message, sent)));
        let text = format!("{advice} (HTTP {}{})", format!("{status} {code}").trim_end(), message.unwrap_or_default());
        Some(Failure { kind, text, is_response: true })
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl StdError for Failure {}

fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0)
}

/// Makes one short line of a store's message, in which it can repeat the key id and the session token of the request.
fn without_credentials(message: &str, sent: &HeaderMap) -> String {
    let entities = [
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&quot;", "\""),
        ("&#34;", "\""),
        ("&apos;", "'"),
        ("&#39;", "'"),
        ("&amp;", "&"),
    ];
    let message = entities.iter().fold(message.to_owned(), |text, (entity, plain)| text.replace(entity, plain));
    let header = |name: &str| sent.get(name)?.to_str().ok();
    let key_id = header(AUTHORIZATION.as_str()).and_then(|it| it.split_once("Credential=")?.1.split('/').next());
    let secrets = [header("x-amz-security-token"), header("x-amz-s3session-token"), key_id].into_iter().flatten();
    let message = secrets.filter(|it| !it.is_empty()).fold(message, |text, secret| text.replace(secret, "***"));
    message.chars().map(|it| if it.is_control() { ' ' } else { it }).take(MESSAGE_CHARS_MAX).collect()
}

fn causes<'a>(error: &'a (dyn StdError + 'static)) -> impl Iterator<Item = &'a (dyn StdError + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

/// Returns the root cause of an error, without the body of a response, which can have credentials.
pub(super) fn describe(error: &(dyn StdError + 'static)) -> String {
    let cause = causes(error).last().map(ToString::to_string).unwrap_or_default();
    cause.split(['<', '{']).next().unwrap_or_default().trim_end_matches([':', ' ']).to_owned()
}

pub(super) fn to_io_error(error: &object_store::Error) -> io::Error {
    match causes(error).find_map(|cause| cause.downcast_ref::<Failure>()) {
        Some(failure) => io::Error::new(failure.kind, failure.text.clone()),
        // The response was malformed, or a service has failed to hand out credentials.
        None if describe(error).contains("status code: 4") && !describe(error).contains("status code: 429") => {
            io::Error::new(io::ErrorKind::InvalidInput, format!("no credentials were issued: {}", describe(error)))
        }
        None => io::Error::other(Failure::of_network(describe(error)).text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archived_object_is_blamed_on_its_storage_class() {
        let request = HttpRequest::new(object_store::client::HttpRequestBody::empty());
        let body = b"<Error><Code>InvalidObjectState</Code><StorageClass>DEEP_ARCHIVE</StorageClass></Error>";
        let text = Failure::of_response(&request, StatusCode::FORBIDDEN, &HeaderMap::new(), body).unwrap().to_string();
        assert!(text.contains("storage class DEEP_ARCHIVE") && !text.contains("credentials"), "{text}");
    }
}
