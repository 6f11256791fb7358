//! Keeps web pages out: `--host-whitelist` against DNS rebinding, and `--cors` against pages of other
//! origins. Members, the v2 proxy and the agent's gateway follow the same rules. Unlike in etcd, an
//! option that is not set refuses pages too, but it never affects other programs.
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
use std::net::IpAddr;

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
/// etcd's headers, which let every page read the answer.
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
const REBOUND: &str = "to prevent DNS rebinding, browsers are not served under this host name. Use \
    an IP address or TLS, or list all names and addresses that clients use in --host-whitelist\n";
/// The link leads to the same URL, with this server as its `Referer`.
const CONFIRM: &str = "<!doctype html>\n<title>Confirm</title>\n\
    <p>This address creates keys, and another web page may have sent you here.\n\
    <p><a href=\"\" referrerpolicy=\"same-origin\">Create them</a>\n";

/// Allowed host names and origins. A list with `*` allows all.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lists<'a> {
    /// Empty: programs may use any name, and browsers an address or one of `own_names`.
    pub hosts: &'a [String],
    /// The hosts in the server's own URLs.
    pub own_names: &'a [String],
    /// Empty: only the server's own pages.
    pub origins: &'a [String],
}

/// The kind of path that a request has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// A GET changes nothing.
    Ordinary,
    /// Even a GET changes something.
    WritesOnGet,
    /// The console, whose files hold no data, and whose API refuses other origins itself. So links
    /// may lead to it, and a reverse proxy may give it another origin.
    Console,
    /// A health check, which holds no data. Monitors that pose as browsers may use any host name.
    Health,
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
    host: Host,
}

#[derive(Debug)]
enum Host {
    Allowed,
    /// The list lacks this name.
    Unlisted(String),
    /// There is no list, and a browser uses a name that another site may control.
    Rebound,
}

#[derive(Debug, PartialEq, Eq)]
enum Source {
    /// All origins are allowed, or there is no list and the sender is no browser.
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
    /// One line for the log.
    pub reason: &'static str,
}

impl Lists<'_> {
    pub fn check<'a>(&self, sender: &Sender<'a, impl Fn(&str) -> Option<&'a [u8]>>) -> Access {
        Access {
            source: self.source(sender),
            is_preflight: sender.method == "OPTIONS",
            host: self.host(sender),
        }
    }

    /// Whether a host name is listed, or is the server's own. `*` names no host.
    pub fn knows(&self, name: &str) -> bool {
        let mut known = self.hosts.iter().chain(self.own_names);
        !matches!(name, "" | "*") && known.any(|known| known.eq_ignore_ascii_case(name))
    }

    fn host<'a>(&self, sender: &Sender<'a, impl Fn(&str) -> Option<&'a [u8]>>) -> Host {
        // With TLS any name will do: a page that uses DNS rebinding has no certificate for it.
        if sender.is_tls || has_wildcard(self.hosts) {
            return Host::Allowed;
        }

        let name = sender.host_name();
        if is_unset(self.hosts) {
            if sender.may_be_rebound() && !self.knows(name) {
                return Host::Rebound;
            }
        } else if !self.hosts.iter().any(|known| known == name) {
            return Host::Unlisted(name.to_owned());
        }
        Host::Allowed
    }

    fn source<'a>(&self, sender: &Sender<'a, impl Fn(&str) -> Option<&'a [u8]>>) -> Source {
        if has_wildcard(self.origins) || (is_unset(self.origins) && !sender.may_be_browser()) {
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
        let origin = header("origin").filter(|_| sender.may_be_page());
        match (origin, header("sec-fetch-site"), referer) {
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
    fn has(&self, name: &str) -> bool {
        (self.header)(name).is_some()
    }

    fn host_name(&self) -> &'a str {
        split_port(text(self.host)).0
    }

    /// For another origin, a page can change `User-Agent` only with CORS, and then the browser
    /// sends `Origin`.
    fn is_browser(&self) -> bool {
        let agent = String::from_utf8_lossy((self.header)("user-agent").unwrap_or_default());
        agent.starts_with("Mozilla/") && !agent.contains("PowerShell/")
    }

    /// A rebound page can replace `User-Agent`, but cannot remove `Accept-Language`. Node sends that
    /// too, but with `Sec-Fetch-Mode`, which browsers never send without `Sec-Fetch-Site`.
    fn may_be_disguised(&self) -> bool {
        self.has("accept-language") && !self.has("sec-fetch-mode")
    }

    /// Whether a web page may have sent the request.
    pub fn may_be_page(&self) -> bool {
        // WebSocket libraries make up an origin. A page can neither change the headers of a
        // handshake, nor add its key to another request.
        let is_library = || self.has("sec-websocket-key") && !self.may_be_disguised();
        self.is_browser() || self.has("sec-fetch-site") || (self.has("origin") && !is_library())
    }

    /// Like [`Sender::may_be_page`], but also for a page that DNS rebinding has given the server's
    /// origin, and that poses as a program.
    pub fn may_be_browser(&self) -> bool {
        self.may_be_page() || self.may_be_disguised()
    }

    /// Whether a browser may have sent the request under a name that another site controls.
    pub fn may_be_rebound(&self) -> bool {
        !self.is_tls && !is_fixed(self.host_name()) && self.may_be_browser()
    }
}

impl Access {
    /// `None`: the request may be carried out.
    pub fn refusal(&self, target: Target) -> Option<OriginError> {
        let plain = |status, text: &'static str| OriginError {
            status,
            content_type: TEXT,
            body: text.into(),
            reason: text.trim_end(),
        };
        match (&self.host, &self.source) {
            (Host::Unlisted(host), _) => Some(OriginError {
                status: StatusCode::MISDIRECTED_REQUEST,
                content_type: TEXT,
                body: unknown(host).into(),
                reason: "the host name is not listed in --host-whitelist",
            }),
            (Host::Rebound, _) if target != Target::Health => {
                Some(plain(StatusCode::MISDIRECTED_REQUEST, REBOUND))
            }
            // A preflight changes nothing, and the missing headers are its refusal.
            _ if self.is_preflight || target == Target::Console => None,
            (_, Source::Foreign) => Some(plain(StatusCode::FORBIDDEN, FOREIGN)),
            (_, Source::Unknown | Source::Linked) if target == Target::WritesOnGet => {
                Some(OriginError {
                    status: StatusCode::FORBIDDEN,
                    content_type: "text/html; charset=utf-8",
                    body: CONFIRM.into(),
                    reason: "the browser's user must confirm the request",
                })
            }
            _ => None,
        }
    }

    /// Whether some pages may not see the answer.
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

/// Whether a host is an IP address or `localhost`, which no site can bind to another address.
pub fn is_fixed(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok()
}

/// `--cors=` is a list with an empty name.
fn is_unset(listed: &[String]) -> bool {
    listed.iter().all(String::is_empty)
}

fn has_wildcard(listed: &[String]) -> bool {
    listed.iter().any(|name| name == "*")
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

    /// `headers` are lines; the host is `db:2379` unless one of them names another. The server's
    /// own name is `db`.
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
            own_names: &own(&["DB"]),
            origins: &own(origins),
        };
        lists.check(&sender(&request, is_tls))
    }

    fn status_by_default(is_tls: bool, headers: &str, target: Target) -> u16 {
        let refusal = check(&[], &[], is_tls, headers).refusal(target);
        refusal.map_or(200, |refusal| refusal.status.as_u16())
    }

    const BROWSER: &str = "user-agent: Mozilla/5.0\naccept-language: en";

    #[test]
    fn by_default_programs_use_any_host_and_get_the_headers_of_etcd() {
        for headers in [
            "",
            "user-agent: curl/8.5.0",
            "user-agent: Go-http-client/1.1\nreferer: http://redirected/",
            "user-agent: Java-http-client/25",
            "user-agent: python-requests/2.32",
            "user-agent: Prometheus/3.1.0",
            "user-agent: kube-probe/1.34",
            "user-agent: node\naccept-language: *\nsec-fetch-mode: cors",
            "user-agent: Mozilla/5.0 (Linux) PowerShell/7.4",
            "user-agent: Mozilla/5.0 (Windows NT; en-US) WindowsPowerShell/5.1",
            "sec-websocket-key: a\norigin: http://balancer:2379",
            "sec-websocket-key: a\norigin: http://localhost/",
            "sec-websocket-key: a\norigin: null\naccept-language: *\nsec-fetch-mode: websocket",
        ] {
            let access = check(&[], &[], false, &format!("host: balancer:2379\n{headers}"));
            assert!(access.refusal(Target::WritesOnGet).is_none(), "{headers}");
            assert_eq!(*access.headers(), OPEN_HEADERS, "{headers}");
        }
    }

    #[test]
    fn by_default_pages_of_other_origins_are_refused() {
        for headers in [
            "origin: http://evil",
            "origin: null",
            "sec-fetch-site: cross-site",
            "user-agent: Mozilla/5.0\nreferer: http://evil/",
            "user-agent: Mozilla/5.0\nsec-websocket-key: a\norigin: http://evil",
            "user-agent: changed\naccept-language: en\nsec-websocket-key: a\norigin: http://evil",
        ] {
            for is_tls in [false, true] {
                let status = status_by_default(is_tls, headers, Target::Ordinary);
                assert_eq!(status, 403, "{headers}");
            }
            for unset in [&[][..], &[""]] {
                let access = check(unset, unset, false, headers);
                assert_eq!(*access.headers(), CLOSED_HEADERS, "{headers}");
            }
        }

        // A page may hide its origin, so no browser gets an answer that every page can read.
        for headers in [BROWSER, "user-agent: changed\naccept-language: en"] {
            assert_eq!(status_by_default(false, headers, Target::Ordinary), 200);
            assert_eq!(*check(&[], &[], false, headers).headers(), CLOSED_HEADERS);
        }
        assert_eq!(status_by_default(false, BROWSER, Target::WritesOnGet), 403);
    }

    #[test]
    fn by_default_browsers_use_only_hosts_that_cannot_be_rebound() {
        for sender in [
            BROWSER,
            "user-agent: curl/8\naccept-language: ",
            "user-agent: Mozilla/5.0 PowerShell/7.4\naccept-language: *",
            "origin: http://{host}",
            "user-agent: Mozilla/5.0\nsec-websocket-key: a\norigin: http://{host}",
        ] {
            let headers = |host| format!("host: {{host}}\n{sender}").replace("{host}", host);
            // A tunnel has another port.
            for host in ["db:2379", "localhost:8080", "10.0.0.1:2379", "[::1]:1"] {
                let status = status_by_default(false, &headers(host), Target::Ordinary);
                assert_eq!(status, 200, "{host} {sender}");
            }
            for host in [
                "evil:2379",
                "db.evil:1",
                "localhost.evil:1",
                "10.0.0.1.evil:1",
            ] {
                let headers = headers(host);
                for target in [Target::Ordinary, Target::Console] {
                    assert_eq!(status_by_default(false, &headers, target), 421, "{headers}");
                    assert_eq!(status_by_default(true, &headers, target), 200, "{headers}");
                }
                assert_eq!(status_by_default(false, &headers, Target::Health), 200);
                let open = check(&["*"], &[], false, &headers);
                assert!(open.refusal(Target::Ordinary).is_none(), "{headers}");
            }
        }
    }

    #[test]
    fn links_and_reverse_proxies_may_lead_to_the_console() {
        for headers in ["sec-fetch-site: cross-site", "origin: http://front"] {
            let headers = format!("{BROWSER}\n{headers}");
            assert_eq!(status_by_default(false, &headers, Target::Console), 200);
            assert_eq!(*check(&[], &[], false, &headers).headers(), CLOSED_HEADERS);
        }
    }

    #[test]
    fn a_refusal_names_the_option_to_set() {
        for (hosts, headers, option) in [
            (&[][..], "origin: http://evil", "--cors"),
            (&[], "host: evil\norigin: http://evil", "--host-whitelist"),
            (&["localhost"], "", "--host-whitelist"),
        ] {
            let refusal = check(hosts, &[], false, headers).refusal(Target::Ordinary);
            let refusal = refusal.expect("a refusal");
            assert!(refusal.body.contains(option) && refusal.reason.contains(option));
        }
    }

    #[test]
    fn cve_2018_1098_1099_5702_a_host_must_be_listed_unless_all_are() {
        let status = |hosts: &[&str], is_tls, host: &str| {
            let access = check(hosts, &[], is_tls, &format!("host: {host}"));
            access
                .refusal(Target::Ordinary)
                .map(|refusal| refusal.status)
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
            for open in [&["*"][..], &["http://a", "*"]] {
                assert_eq!(check(&[], open, false, &sent).source, Source::Any);
            }
        }
        for (is_tls, headers, expected) in [
            (true, "origin: http://db\nhost: db", Foreign),
            (true, "origin: https://db\nhost: db", Own),
            (false, "", Own),
            (false, "sec-websocket-key: a\norigin: http://localhost", Own),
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
