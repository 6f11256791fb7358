//! Keeps web pages out: `--host-whitelist` against DNS rebinding, and `--cors` against pages of other
//! origins. Members and the v2 proxy follow the same rules.
//!
//! The headers of CORS only decide whether a page may read an answer. A browser sends forms, simple
//! POSTs, images, scripts and websockets without asking first, so these must be refused. The headers
//! that show their sender, in the order in which they count:
//!
//! | header | browsers send it |
//! |---|---|
//! | `Origin` that is listed | with CORS, websockets, and every method except GET and HEAD |
//! | `Sec-Fetch-Site` | to `https` and to localhost |
//! | any other `Origin` | as above; `null` if the page hides its own |
//! | `Referer` | unless the page forbids it |
//!
//! A browser's GET without any of them may come from the address bar or from any page. It may read,
//! because [`Access::headers`] keeps the answer from other pages. It may change nothing.
//!
//! Source: the Fetch standard; Go `net/http/csrf.go`; upstream `server/embed/serve.go`,
//! `accessController`.

use std::borrow::Cow;

use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};

const METHODS: (&str, &str) = (
    "Access-Control-Allow-Methods",
    "POST, GET, OPTIONS, PUT, DELETE",
);
const ORIGIN: &str = "Access-Control-Allow-Origin";
const HEADERS: (&str, &str) = (
    "Access-Control-Allow-Headers",
    "accept, content-type, authorization",
);
/// On every answer: no browser runs a value as a script, or shows it as a page.
pub const NOSNIFF: (&str, &str) = ("X-Content-Type-Options", "nosniff");
/// The headers of answers if there is no list of origins.
const OPEN_HEADERS: [(&str, &str); 4] = [METHODS, (ORIGIN, "*"), HEADERS, NOSNIFF];
const VARY: (&str, &str) = ("Vary", "Origin");
/// With these no other page can load an answer or put it into a frame.
const CLOSED_HEADERS: [(&str, &str); 4] = [
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("X-Frame-Options", "SAMEORIGIN"),
    VARY,
    NOSNIFF,
];

const TEXT: &str = "text/plain; charset=utf-8";
const FOREIGN: &str = "the request comes from a web page whose origin is not listed in --cors\n";
/// The link leads to the same URL, with this server as its `Referer`.
const CONFIRM: &str = "<!doctype html>\n<title>Confirm</title>\n\
    <p>This address creates keys, and another web page may have sent you here.\n\
    <p><a href=\"\" referrerpolicy=\"same-origin\">Create them</a>\n";

/// Allowed host names and origins. An empty list, or one with `*`, allows all.
#[derive(Clone, Copy, Debug)]
pub struct Lists<'a> {
    pub hosts: &'a [String],
    pub origins: &'a [String],
}

/// The parts of a request that show its sender.
pub struct Sender<'a, F> {
    pub method: &'a str,
    /// With the port, if the client names one.
    pub host: &'a [u8],
    pub is_tls: bool,
    /// The first value of a header, by its name in lower case.
    pub header: F,
}

/// What a request may do, and which pages may see its answer.
#[derive(Debug)]
pub struct Access {
    source: Source,
    is_preflight: bool,
    /// The host name, if it is not listed.
    unknown_host: Option<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Source {
    /// Origins are not checked.
    Any,
    /// A page of this listed origin.
    Listed(String),
    /// A link or an element of a listed page. Another site may have redirected it.
    Linked,
    /// No browser, a page of this server, or the address bar.
    Own,
    /// A browser that does not say for whom it asks.
    Unknown,
    Foreign,
}

/// The answer to a request that is not carried out.
#[derive(Debug)]
pub struct OriginError {
    pub status: StatusCode,
    pub content_type: &'static str,
    pub body: Cow<'static, str>,
}

impl Lists<'_> {
    pub fn check<'a>(&self, sender: &Sender<'a, impl Fn(&str) -> Option<&'a [u8]>>) -> Access {
        // With TLS any name will do: a page that uses DNS rebinding has no certificate for it.
        let is_checked = !sender.is_tls && !is_any(self.hosts);
        let host = is_checked.then(|| split_port(text(sender.host)).0);
        let host = host.filter(|host| !self.hosts.iter().any(|known| known == host));
        Access {
            source: self.source(sender),
            is_preflight: sender.method == "OPTIONS",
            unknown_host: host.map(str::to_owned),
        }
    }

    fn source<'a>(&self, sender: &Sender<'a, impl Fn(&str) -> Option<&'a [u8]>>) -> Source {
        if is_any(self.origins) {
            return Source::Any;
        }
        let header = |name| (sender.header)(name).map(text);
        let is_listed = |url: &str| {
            let mut listed = self.origins.iter().filter_map(|known| Origin::of(known));
            Origin::of(url).is_some_and(|origin| listed.any(|known| known.is(&origin)))
        };
        let is_own = |url: &str| {
            Origin::of(url).is_some_and(|origin| origin.is_at(text(sender.host), sender.is_tls))
        };
        // Other clients send it after a redirect.
        let referer = header("referer").filter(|_| sender.is_browser());
        match (header("origin"), header("sec-fetch-site"), referer) {
            (Some(origin), ..) if is_listed(origin) => Source::Listed(origin.to_owned()),
            // A page that asks for a prefetch looks like the address bar.
            (_, Some("none"), _) if header("sec-purpose").is_some() => Source::Foreign,
            (_, Some("same-origin" | "none"), _) => Source::Own,
            (Some(origin), None, _) if is_own(origin) => Source::Own,
            (Some(_), ..) => Source::Foreign,
            (None, None, Some(referer)) if is_own(referer) => Source::Own,
            (None, _, Some(referer)) if is_listed(referer) => Source::Linked,
            (None, None, None) if sender.is_browser() => Source::Unknown,
            (None, None, None) => Source::Own,
            (None, ..) => Source::Foreign,
        }
    }
}

/// The sender of a request that has a header map.
pub fn sender<'a, B>(
    request: &'a Request<B>,
    is_tls: bool,
) -> Sender<'a, impl Fn(&str) -> Option<&'a [u8]> + use<'a, B>> {
    sender_of((request.method(), request.uri(), request.headers()), is_tls)
}

/// Like [`sender`], from the parts of a request.
pub fn sender_of<'a>(
    (method, uri, headers): (&'a http::Method, &'a http::Uri, &'a HeaderMap),
    is_tls: bool,
) -> Sender<'a, impl Fn(&str) -> Option<&'a [u8]> + use<'a>> {
    let header = move |name: &str| headers.get(name).map(HeaderValue::as_bytes);
    let authority = uri.authority();
    let authority = authority.map(|authority| authority.as_str().as_bytes());
    Sender {
        method: method.as_str(),
        host: header("host").or(authority).unwrap_or_default(),
        is_tls,
        header,
    }
}

impl<'a, F: Fn(&str) -> Option<&'a [u8]>> Sender<'a, F> {
    /// A page can change `User-Agent` only with CORS, and then the browser sends `Origin`.
    fn is_browser(&self) -> bool {
        let agent = String::from_utf8_lossy((self.header)("user-agent").unwrap_or_default());
        agent.starts_with("Mozilla/") && !agent.contains("PowerShell/")
    }

    /// Whether a web page may have sent the request.
    pub fn may_be_page(&self) -> bool {
        let has = |name| (self.header)(name).is_some();
        self.is_browser() || has("origin") || has("sec-fetch-site")
    }
}

impl Access {
    /// `None`: the request may be carried out. `get_writes`: a GET of this path changes something.
    pub fn refusal(&self, get_writes: bool) -> Option<OriginError> {
        let (status, content_type, body) = match (&self.unknown_host, &self.source) {
            (Some(host), _) => (StatusCode::MISDIRECTED_REQUEST, TEXT, unknown(host).into()),
            // It changes nothing, and the missing headers are its refusal.
            _ if self.is_preflight => return None,
            (_, Source::Foreign) => (StatusCode::FORBIDDEN, TEXT, FOREIGN.into()),
            (_, Source::Unknown | Source::Linked) if get_writes => {
                let html = "text/html; charset=utf-8";
                (StatusCode::FORBIDDEN, html, CONFIRM.into())
            }
            _ => return None,
        };
        Some(OriginError {
            status,
            content_type,
            body,
        })
    }

    /// Whether there is a list of origins.
    pub fn is_restricted(&self) -> bool {
        self.source != Source::Any
    }

    /// The headers of the answer.
    pub fn headers(&self) -> Cow<'_, [(&'static str, &str)]> {
        match &self.source {
            Source::Any => Cow::Borrowed(&OPEN_HEADERS),
            Source::Listed(origin) => {
                vec![METHODS, (ORIGIN, origin.as_str()), HEADERS, VARY, NOSNIFF].into()
            }
            Source::Linked => Cow::Borrowed(&[VARY, NOSNIFF]),
            Source::Own | Source::Unknown | Source::Foreign => Cow::Borrowed(&CLOSED_HEADERS),
        }
    }

    /// Adds [`Access::headers`] to an answer.
    pub fn add_headers(&self, answer: &mut HeaderMap) {
        for (name, value) in self.headers().iter() {
            let is_list = *name == VARY.0;
            let name = HeaderName::from_bytes(name.as_bytes()).expect("names are constants");
            let value =
                HeaderValue::from_bytes(value.as_bytes()).expect("a constant, or a listed origin");
            if is_list {
                answer.append(name, value);
            } else {
                answer.insert(name, value);
            }
        }
    }
}

/// etcd's text for a host name that is not listed.
fn unknown(host: &str) -> String {
    format!(
        "\netcd received your request, but the Host header was unrecognized.\n\n\
         To fix this, choose one of the following options:\n\
         - Enable TLS, then any HTTPS request will be allowed.\n\
         - Add the hostname you want to use to the whitelist in settings.\n  \
         - e.g. etcd --host-whitelist {host:?}\n\n\
         This requirement has been added to help prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n\n"
    )
}

/// `--cors=` is a list with an empty name.
fn is_any(listed: &[String]) -> bool {
    listed.iter().all(String::is_empty) || listed.iter().any(|name| name == "*")
}

/// A value that is no text matches nothing.
fn text(value: &[u8]) -> &str {
    str::from_utf8(value).unwrap_or_default()
}

/// The part of a URL that browsers compare.
struct Origin<'a> {
    scheme: &'a str,
    host: &'a str,
    port: &'a str,
}

impl<'a> Origin<'a> {
    fn of(url: &'a str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        let (host, port) = split_port(rest.split(['/', '?', '#']).next()?);
        let port = port.unwrap_or(default_port(scheme));
        (!host.is_empty()).then_some(Origin { scheme, host, port })
    }

    fn is(&self, other: &Origin<'_>) -> bool {
        self.scheme.eq_ignore_ascii_case(other.scheme)
            && self.host.eq_ignore_ascii_case(other.host)
            && self.port == other.port
    }

    /// Whether this is the origin of the server that a client calls `host`. Without TLS its scheme
    /// is not known, because a reverse proxy may have ended TLS.
    fn is_at(&self, host: &str, is_tls: bool) -> bool {
        let (host, port) = split_port(host);
        let scheme = if is_tls { "https" } else { self.scheme };
        self.host.eq_ignore_ascii_case(host) && self.port == port.unwrap_or(default_port(scheme))
    }
}

fn default_port(scheme: &str) -> &'static str {
    match scheme {
        "http" => "80",
        "https" => "443",
        _ => "",
    }
}

/// Splits `host:port` or `[::1]:port`.
pub fn split_port(host: &str) -> (&str, Option<&str>) {
    if let Some((address, rest)) = host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return (address, rest.strip_prefix(':'));
    }
    match host.rsplit_once(':') {
        Some((name, port)) => (name, Some(port)),
        None => (host, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `headers` are lines; the host is `db:2379` unless one of them names another.
    fn check(hosts: &[&str], origins: &[&str], is_tls: bool, headers: &str) -> Access {
        let own =
            |texts: &[&str]| -> Vec<String> { texts.iter().map(|&text| text.into()).collect() };
        let mut request = Request::builder().uri("http://db:2379/");
        for line in headers.lines() {
            let (name, value) = line.split_once(": ").expect("a header");
            request = request.header(name, value.as_bytes());
        }
        let request = request.body(()).expect("a request");
        let lists = Lists {
            hosts: &own(hosts),
            origins: &own(origins),
        };
        lists.check(&sender(&request, is_tls))
    }

    #[test]
    fn cve_2018_1098_1099_5702_a_host_must_be_listed_unless_all_are() {
        let status = |hosts: &[&str], is_tls, host: &str| {
            let access = check(hosts, &[], is_tls, &format!("host: {host}"));
            access.refusal(false).map(|refusal| refusal.status)
        };
        let listed = ["localhost", "::1"];
        assert_eq!(status(&listed, false, "localhost:2379"), None);
        assert_eq!(status(&listed, false, "[::1]:2379"), None);
        let refused = Some(StatusCode::MISDIRECTED_REQUEST);
        assert_eq!(status(&listed, false, "evil.example:2379"), refused);
        assert_eq!(status(&listed, true, "evil.example:2379"), None);
        assert_eq!(status(&["*"], false, "evil.example"), None);
    }

    #[test]
    fn the_headers_of_a_request_show_its_source() {
        use Source::{Foreign, Linked, Own, Unknown};
        let listed = |origin: &str| Source::Listed(origin.to_owned());
        let origins = ["https://good:443", "http://good:8080", "http://[::1]"];
        for (headers, expected) in [
            ("origin: https://good", listed("https://good")),
            ("origin: http://[::1]", listed("http://[::1]")),
            (
                "origin: http://good:8080\nsec-fetch-site: cross-site",
                listed("http://good:8080"),
            ),
            ("origin: http://good", Foreign),
            ("origin: https://good:8080", Foreign),
            ("origin: https://good.evil", Foreign),
            ("origin: https://göod", Foreign),
            ("origin: null", Foreign),
            ("origin: ", Foreign),
            ("origin: null\nreferer: https://good/", Foreign),
            ("origin: null\nsec-fetch-site: same-origin", Own),
            ("origin: http://db:2379", Own),
            ("origin: http://db:2380", Foreign),
            ("origin: http://db", Foreign),
            (
                "origin: http://db:2379\nsec-fetch-site: cross-site",
                Foreign,
            ),
            ("origin: https://db\nhost: db", Own),
            ("origin: https://front\nsec-fetch-site: same-origin", Own),
            ("sec-fetch-site: none", Own),
            ("sec-fetch-site: none\nsec-purpose: prefetch", Foreign),
            ("sec-fetch-site: same-site", Foreign),
            ("sec-fetch-site: cross-site", Foreign),
            (
                "sec-fetch-site: cross-site\nreferer: http://db:2379/",
                Foreign,
            ),
            (
                "sec-fetch-site: cross-site\nreferer: https://good/a",
                Linked,
            ),
            ("referer: https://good/?a", Linked),
            ("referer: http://db:2379/new", Own),
            ("referer: http://evil/https://good", Foreign),
            ("", Unknown),
        ] {
            let sent = format!("user-agent: Mozilla/5.0\n{headers}");
            assert_eq!(
                check(&[], &origins, false, &sent).source,
                expected,
                "{headers}"
            );
            for open in [&["*"][..], &[""], &[], &["http://a", "*"]] {
                assert_eq!(check(&[], open, false, &sent).source, Source::Any);
            }
        }
        for (is_tls, headers, expected) in [
            (true, "origin: http://db\nhost: db", Foreign),
            (true, "origin: https://db\nhost: db", Own),
            (false, "", Own),
            (false, "user-agent: node\nsec-fetch-mode: cors", Own),
            (
                false,
                "user-agent: Go-http-client/1.1\nreferer: http://old/",
                Own,
            ),
            (false, "user-agent: Mozilla/5.0 (Linux) PowerShell/7.4", Own),
        ] {
            assert_eq!(
                check(&[], &origins, is_tls, headers).source,
                expected,
                "{headers}"
            );
        }
    }
}
