//! A reverse proxy in front of the console. Pages and routes use paths from the root, and this file translates them.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, Uri};
use axum::response::Html;
use maud::Markup;

/// The attributes that hold a path of the console.
const LINK_ATTRIBUTES: [&str; 4] = ["href", "src", "action", "data-source"];

/// How browsers reach the console. The default is a direct connection.
#[derive(Debug, Default)]
pub struct Proxy {
    /// The scheme, host and port, as a browser writes them in `Origin`.
    origin: Option<String>,
    /// Empty, or a path without a final slash.
    prefix: String,
    addresses: Vec<IpAddr>,
}

impl Proxy {
    /// `url` is the console's address in a browser, and `addresses` are those from which the proxy connects.
    ///
    /// # Errors
    /// The URL is not `http[s]://HOST[:PORT][/PATH]`.
    pub fn new(url: Option<&str>, addresses: Vec<IpAddr>) -> Result<Self, &'static str> {
        const FORM: &str = "must be http[s]://HOST[:PORT][/PATH], with only letters, digits, `_` and `-` in the path";
        let Some(url) = url else { return Ok(Self { addresses, ..Self::default() }) };
        let (scheme, rest) = url.split_once("://").ok_or(FORM)?;
        let default_port = match scheme {
            "http" => ":80",
            "https" => ":443",
            _ => return Err(FORM),
        };
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (host, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let is_host = |parsed: Authority| {
            !parsed.host().is_empty() && !host.contains('@') && (parsed.port().is_some() || parsed.host() == host)
        };
        let is_name =
            |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
        if !host.parse().is_ok_and(is_host) || !prefix.split('/').skip(1).all(is_name) {
            return Err(FORM);
        }
        let host = host.strip_suffix(default_port).unwrap_or(host).to_ascii_lowercase();
        Ok(Self { origin: Some(format!("{scheme}://{host}")), prefix: prefix.to_owned(), addresses })
    }

    /// Whether browsers reach the proxy without TLS.
    #[must_use]
    pub fn is_plaintext(&self) -> bool {
        self.origin().is_some_and(|origin| origin.starts_with("http:"))
    }

    pub(crate) fn origin(&self) -> Option<&str> {
        self.origin.as_deref()
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// The request's target without the prefix. `None` if it has none, because some proxies remove it.
    pub(crate) fn strip_prefix(&self, target: &Uri) -> Option<Uri> {
        match target.path_and_query()?.as_str().strip_prefix(&self.prefix)? {
            rest if rest.starts_with('/') => rest.parse().ok(),
            rest if rest.is_empty() || rest.starts_with('?') => format!("/{rest}").parse().ok(),
            _ => None,
        }
    }

    /// Adds the prefix to every link. No value can look like one, because maud escapes quotes.
    pub(crate) fn html(&self, markup: Markup) -> Html<String> {
        let add = |html: String, name| html.replace(&format!(" {name}=\"/"), &format!(" {name}=\"{}/", self.prefix));
        Html(LINK_ATTRIBUTES.into_iter().fold(markup.into_string(), add))
    }

    /// The address of the browser behind a connection from `peer`. Each proxy appends its own peer to `X-Forwarded-For`,
    /// and a browser can forge everything before that.
    pub(crate) fn browser_address(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        let values = headers.get_all("x-forwarded-for").into_iter();
        let mut hops = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
        let mut address = peer;
        while self.addresses.contains(&address.to_canonical()) {
            let hop = hops.next_back().and_then(|hop| std::str::from_utf8(hop).ok()?.trim().parse().ok());
            let Some(hop) = hop else { break };
            address = hop;
        }
        address
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_gives_the_origin_as_browsers_write_it_and_a_prefix_of_whole_segments() {
        let proxy = Proxy::new(Some("https://Ops.Example:443/console/"), Vec::new()).unwrap();
        assert_eq!(proxy.origin(), Some("https://ops.example"));
        let strip = |target| proxy.strip_prefix(&Uri::from_static(target)).map(|rest| rest.to_string());
        assert_eq!(["/console", "/console?a", "/console/b?c"].map(|at| strip(at).unwrap()), ["/", "/?a", "/b?c"]);
        assert_eq!(strip("/console.css"), None);
        for url in ["a/b", "ftp://a", "http://", "http://u@a", "http://a:x", "http://a?b", "http://a//b", "http://a/\""]
        {
            assert!(Proxy::new(Some(url), Vec::new()).is_err(), "{url}");
        }
    }

    #[test]
    fn only_a_listed_proxy_names_the_browser() {
        let [listed, browser, other] = [1, 2, 3].map(|host| IpAddr::from([10, 0, 0, host]));
        let proxy = Proxy::new(None, vec![listed]).unwrap();
        let mut headers = HeaderMap::new();
        assert_eq!(proxy.browser_address(listed, &headers), listed);
        headers.insert("x-forwarded-for", "10.9.9.9, 10.0.0.2".parse().unwrap());
        assert_eq!([listed, other].map(|peer| proxy.browser_address(peer, &headers)), [browser, other]);
    }
}
