//! The checks that every request must pass, and the headers of every response.
//!
//! The token keeps out other users of the machine. The check of `Host` keeps out a website that points its own name at loopback.
//! The check of `Origin` keeps out pages on other ports, to which a browser's cookie rules do not apply.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{COOKIE, HOST, ORIGIN, SET_COOKIE};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use subtle::ConstantTimeEq;

use super::Dashboard;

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

pub(super) struct AccessToken(String);

impl AccessToken {
    pub(super) fn generate() -> io::Result<Self> {
        let mut bytes = [0; 20];
        getrandom::fill(&mut bytes).map_err(|error| io::Error::other(format!("cannot generate a token: {error}")))?;
        Ok(AccessToken(data_encoding::HEXLOWER.encode(&bytes)))
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    fn matches(&self, text: &str) -> bool {
        self.0.as_bytes().ct_eq(text.as_bytes()).into()
    }
}

pub(super) async fn admit(State(dashboard): State<Arc<Dashboard>>, request: Request, next: Next) -> Response {
    let mut response = match check(&dashboard.token, &request) {
        Ok(cookie) => {
            let mut response = next.run(request).await;
            response.headers_mut().extend(cookie.map(|cookie| (SET_COOKIE, cookie)));
            response
        }
        Err(refusal) => refusal.into_response(),
    };
    for (name, value) in RESPONSE_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Admits or refuses a request. If its URL has the token, returns the cookie that admits the browser's later requests.
fn check(token: &AccessToken, request: &Request) -> Result<Option<HeaderValue>, (StatusCode, &'static str)> {
    let headers = request.headers();
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()?.parse::<Authority>().ok());
    // Any port is allowed, because an SSH tunnel may use another one.
    let Some(host) = host.filter(is_loopback) else {
        return Err((StatusCode::FORBIDDEN, "These pages are served only as 127.0.0.1, [::1] or localhost.\n"));
    };
    let origin = headers.get(ORIGIN);
    if origin.is_some_and(|origin| *origin != format!("http://{host}")) {
        return Err((StatusCode::FORBIDDEN, "Requests from other websites are refused.\n"));
    }
    let cookie_name = format!("thalweg_{}", host.port_u16().unwrap_or(80));
    let mut query = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    if query.any(|(name, value)| name == "token" && token.matches(&value)) {
        return Ok(format!("{cookie_name}={}; Path=/; HttpOnly; SameSite=Strict", token.as_str()).parse().ok());
    }
    // Other programs on this host can set cookies too, with any bytes.
    let mut cookies = headers.get_all(COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let is_ours = |cookie: &[u8]| {
        let cookie = str::from_utf8(cookie.trim_ascii()).ok().and_then(|cookie| cookie.split_once('='));
        cookie.is_some_and(|(name, value)| name == cookie_name && token.matches(value))
    };
    if !cookies.any(is_ours) {
        return Err((
            StatusCode::UNAUTHORIZED,
            "Open the URL that `thalweg ui` has printed. Its token changes with each start.\n",
        ));
    }
    // A page on another port can make the browser send the cookie without an origin, for example with an image.
    if headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin" && site != "none") {
        return Err((StatusCode::FORBIDDEN, "Requests from other websites are refused. Enter the address yourself.\n"));
    }
    if origin.is_none() && !request.method().is_safe() {
        return Err((StatusCode::FORBIDDEN, "A change needs the header Origin, or the token in its URL.\n"));
    }
    Ok(None)
}

fn is_loopback(host: &Authority) -> bool {
    let name = host.host().trim_start_matches('[').trim_end_matches(']');
    !host.as_str().contains('@')
        && (name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback()))
}
