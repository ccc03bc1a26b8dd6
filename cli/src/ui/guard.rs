//! The checks that every request must pass, and the headers of every response.
//!
//! The token keeps out other users of the machine. The check of `Host` keeps out a website that points its own name at loopback.
//! The check of `Origin` keeps out pages on other ports, to which a browser's cookie rules do not apply.

use std::fs::File;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{COOKIE, HOST, ORIGIN, REFRESH, SET_COOKIE};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use subtle::ConstantTimeEq;

use super::urls::Url;
use super::{Dashboard, PublicUrl};

const TOKEN_CHARACTERS: std::ops::RangeInclusive<usize> = 16..=256;

const RESPONSE_HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; \
         base-uri 'none'; frame-ancestors 'none'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"), // with `no-referrer`, a browser sends forms with the origin `null`
    ("x-content-type-options", "nosniff"),
];

/// Who may use the pages, and under which names.
pub(crate) struct Access {
    token: String,
    is_token_from_file: bool,
    public_url: Option<PublicUrl>,
}

impl Access {
    pub(crate) fn new(public_url: Option<PublicUrl>, token_file: Option<&Path>) -> io::Result<Self> {
        let read = |path: &Path| {
            read_token(path)
                .map_err(|error| io::Error::other(format!("cannot use the token in {}: {error}", path.display())))
        };
        Ok(Access {
            token: token_file.map_or_else(generate_token, read)?,
            is_token_from_file: token_file.is_some(),
            public_url,
        })
    }

    /// Returns the URL to print. A token from a file is left out, because the output of a service goes to its log.
    pub(crate) fn url(&self, address: SocketAddr) -> String {
        let origin = self.public_url.as_ref().map_or_else(|| format!("http://{address}"), PublicUrl::origin);
        let query = if self.is_token_from_file { String::new() } else { format!("?token={}", self.token) };
        format!("{origin}{}/{query}", self.prefix())
    }

    pub(super) fn prefix(&self) -> &str {
        self.public_url.as_ref().map_or("", PublicUrl::prefix)
    }

    fn is_token(&self, text: &str) -> bool {
        self.token.as_bytes().ct_eq(text.as_bytes()).into()
    }
}

fn generate_token() -> io::Result<String> {
    let mut bytes = [0; 20];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(format!("cannot generate a token: {error}")))?;
    Ok(data_encoding::HEXLOWER.encode(&bytes))
}

fn read_token(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?.take(4096).read_to_end(&mut bytes)?;
    // The characters of a token are ASCII, so this also decodes UTF-16.
    bytes.retain(|byte| *byte != 0);
    let marks: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];
    let token = marks.into_iter().find_map(|mark| bytes.strip_prefix(mark)).unwrap_or(&bytes).trim_ascii();
    if TOKEN_CHARACTERS.contains(&token.len())
        && token.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(byte))
    {
        return Ok(String::from_utf8_lossy(token).into_owned());
    }
    Err(io::Error::other(
        "it must be one line of 16 to 256 letters, digits and - . _ ~ + / =, as from `openssl rand -hex 20`",
    ))
}

pub(super) async fn admit(State(dashboard): State<Arc<Dashboard>>, mut request: Request, next: Next) -> Response {
    if let Some(target) = dashboard.access.public_url.as_ref().and_then(|url| url.strip_prefix(request.uri())) {
        *request.uri_mut() = target;
    }
    let mut response = match check(&dashboard.access, &request) {
        Ok(headers) => {
            let mut response = next.run(request).await;
            response.headers_mut().extend(headers);
            response
        }
        Err(refusal) => refusal.into_response(),
    };
    for (name, value) in RESPONSE_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Admits or refuses a request. If its URL has the token, returns the headers that admit the browser's later requests.
fn check(access: &Access, request: &Request) -> Result<HeaderMap, (StatusCode, &'static str)> {
    let (headers, public) = (request.headers(), access.public_url.as_ref());
    let has = |name: &str, value: &str| headers.get(name).is_some_and(|found| found == value);
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()?.parse::<Authority>().ok());
    // Any port is allowed on loopback, because an SSH tunnel may use another one.
    let Some(host) = host.filter(|host| is_loopback(host) || public.is_some_and(|url| url.has_host(host))) else {
        return Err((
            StatusCode::FORBIDDEN,
            "These pages are served only as 127.0.0.1, [::1], localhost, or the host of --public-url.\n",
        ));
    };
    let origins = [is_loopback(&host).then(|| format!("http://{host}")), public.map(PublicUrl::origin)];
    let origin = headers.get(ORIGIN);
    if origin.is_some_and(|origin| origins.iter().flatten().all(|allowed| origin != allowed)) {
        return Err((StatusCode::FORBIDDEN, "Requests from other websites are refused.\n"));
    }
    let is_from_other_site = headers.contains_key("sec-fetch-site")
        && !has("sec-fetch-site", "same-origin")
        && !has("sec-fetch-site", "none");
    let is_link = request.method().is_safe() && has("sec-fetch-mode", "navigate") && has("sec-fetch-dest", "document");
    let cookie_name = format!("thalweg_{}", host.port_u16().unwrap_or(80));
    let query = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    // A token that was pasted into a URL can have a plus sign, which is decoded as a space.
    if query.clone().any(|(name, value)| name == "token" && access.is_token(&value.replace(' ', "+"))) {
        let attributes = public.map_or("Path=/; HttpOnly; SameSite=Strict".to_owned(), PublicUrl::cookie_attributes);
        let mut added = vec![(SET_COOKIE, format!("{cookie_name}={}; {attributes}", access.token))];
        // A reload would count as another request from that site, and lack a strict cookie. This one is from the page itself.
        if is_from_other_site && is_link && public.is_none() {
            let kept = query.filter(|(name, _)| name != "token");
            let url =
                kept.fold(Url::from_encoded_path(request.uri().path()), |url, (name, value)| url.with(&name, value));
            added.push((REFRESH, format!("0; url={url}")));
        }
        return Ok(added
            .into_iter()
            .filter_map(|(name, value)| Some((name, HeaderValue::try_from(value).ok()?)))
            .collect());
    }
    // Other programs on this host can set cookies too, with any bytes.
    let mut cookies = headers.get_all(COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let is_ours = |cookie: &[u8]| {
        let cookie = str::from_utf8(cookie.trim_ascii()).ok().and_then(|cookie| cookie.split_once('='));
        cookie.is_some_and(|(name, value)| name == cookie_name && access.is_token(value))
    };
    if !cookies.any(is_ours) {
        let advice = match access.is_token_from_file {
            true => "Add ?token= and the access token to this address.\n",
            false => "Open the URL that `thalweg ui` has printed. Its token changes with each start.\n",
        };
        return Err((StatusCode::UNAUTHORIZED, advice));
    }
    // A page on another port can make the browser send the cookie without an origin, for example with an image.
    if is_from_other_site && !(is_link && public.is_some()) {
        return Err((StatusCode::FORBIDDEN, "Requests from other websites are refused. Enter the address yourself.\n"));
    }
    if origin.is_none() && !request.method().is_safe() {
        return Err((StatusCode::FORBIDDEN, "A change needs the header Origin, or the token in its URL.\n"));
    }
    Ok(HeaderMap::new())
}

fn is_loopback(host: &Authority) -> bool {
    let name = host.host().trim_start_matches('[').trim_end_matches(']');
    !host.as_str().contains('@')
        && (name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()))
}
