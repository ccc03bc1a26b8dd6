//! The address at which a reverse proxy offers the pages.

use std::str::FromStr;

use axum::http::Uri;
use axum::http::uri::Authority;

/// The first segments of the paths of the pages. A prefix cannot begin with one, because a proxy may remove the prefix or not.
const PAGE_SEGMENTS: [&str; 4] = ["assets", "groups", "queues", "topics"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PublicUrl {
    is_https: bool,
    /// In lower case.
    host: String,
    /// `None` for the scheme's default.
    port: Option<u16>,
    /// Empty, or a path without a slash at its end.
    prefix: String,
}

impl FromStr for PublicUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let expected =
            || "expected a URL such as https://ops.example.com/thalweg, in ASCII and without a query".to_owned();
        let url: Uri = text.trim().parse().map_err(|_| expected())?;
        let is_https = url.scheme_str().filter(|it| ["http", "https"].contains(it)).ok_or_else(expected)? == "https";
        let authority = url
            .authority()
            .filter(|it| !it.host().is_empty() && !text.contains(['@', '?', '#']))
            .ok_or_else(expected)?;
        if authority.port_u16().map_or(authority.as_str() != authority.host(), |port| port == 0) {
            return Err("the port must be a number from 1 to 65535".to_owned());
        }
        let prefix = url.path().trim_end_matches('/');
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
        if prefix.split('/').skip(1).any(|segment| ["", ".", ".."].contains(&segment) || !segment.bytes().all(is_plain))
        {
            return Err(
                "each part of the path must be a name of letters, digits, and the characters - . _ ~".to_owned()
            );
        }
        if let Some(first) = prefix.split('/').nth(1).filter(|first| PAGE_SEGMENTS.contains(first)) {
            return Err(format!("the path cannot begin with /{first}, which is a page"));
        }
        let port = authority.port_u16().filter(|port| *port != default_port(is_https));
        Ok(PublicUrl { is_https, host: authority.host().to_ascii_lowercase(), port, prefix: prefix.to_owned() })
    }
}

fn default_port(is_https: bool) -> u16 {
    if is_https { 443 } else { 80 }
}

impl PublicUrl {
    /// Returns the origin as a browser sends it.
    pub(super) fn origin(&self) -> String {
        let port = self.port.map_or(String::new(), |port| format!(":{port}"));
        format!("{}://{}{port}", if self.is_https { "https" } else { "http" }, self.host)
    }

    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// A proxy may leave out the port, as nginx does with `$host`.
    pub(super) fn has_host(&self, host: &Authority) -> bool {
        let port = self.port.unwrap_or(default_port(self.is_https));
        host.as_str().eq_ignore_ascii_case(&self.host)
            || host.as_str().eq_ignore_ascii_case(&format!("{}:{port}", self.host))
    }

    /// The cookie goes along with a link from another site, so that a team can share links. It lasts for 30 days.
    pub(super) fn cookie_attributes(&self) -> String {
        let path = if self.prefix.is_empty() { "/" } else { &self.prefix };
        format!("Path={path}; Max-Age=2592000; HttpOnly; SameSite=Lax{}", if self.is_https { "; Secure" } else { "" })
    }

    /// Returns the request's target without the prefix, if it has that.
    pub(super) fn strip_prefix(&self, target: &Uri) -> Option<Uri> {
        let rest = target.path_and_query()?.as_str().strip_prefix(&self.prefix)?;
        match rest.bytes().next() {
            Some(b'/') => rest.parse().ok(),
            None | Some(b'?') => format!("/{rest}").parse().ok(),
            Some(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_normalized_or_refused() {
        let parts = |text: &str| text.parse::<PublicUrl>().map(|url| (url.origin(), url.prefix));
        assert_eq!(parts(" HTTPS://Ops.Example:443/a/b/ "), Ok(("https://ops.example".into(), "/a/b".into())));
        assert_eq!(parts("http://[::1]:443"), Ok(("http://[::1]:443".into(), String::new())));
        let paths = ["//a", "/a/../b", "/a;b", "/a%20b", "/queues", "/?a", "/#a", ":0", ":99999"]
            .map(|path| format!("https://h{path}"));
        for text in ["", "ops.example", "/a", "ftp://h", "https://", "https://u@h"]
            .into_iter()
            .chain(paths.iter().map(String::as_str))
        {
            assert!(parts(text).is_err(), "{text}");
        }
    }

    #[test]
    fn prefix_is_removed_only_as_whole_segments() {
        let url: PublicUrl = "https://h/ui".parse().unwrap();
        let strip = |target: &str| url.strip_prefix(&target.parse().unwrap()).map(|rest| rest.to_string());
        assert_eq!(["/ui", "/ui?a=1", "/ui/topics"].map(|target| strip(target).unwrap()), ["/", "/?a=1", "/topics"]);
        assert_eq!((strip("/uix"), strip("/topics")), (None, None));
    }
}
