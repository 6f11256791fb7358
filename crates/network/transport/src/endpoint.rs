//! URLs of the web: they have a path, and need no port.

use crate::url::Url;

/// A URL with a path, such as `https://discovery.etcd.io/TOKEN`.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub server: Url,
    pub path: String,
}

impl Endpoint {
    /// Reads a URL. The port may be left out.
    ///
    /// # Errors
    /// The text is no URL of HTTP.
    pub fn parse(text: &str) -> Result<Endpoint, String> {
        let wrong = |why: &str| format!("{}: {why}", go::quote(text));
        let (scheme, rest) = text
            .split_once("://")
            .ok_or_else(|| wrong("the URL has no scheme"))?;
        let port = match scheme {
            "http" => 80,
            "https" => 443,
            _ => return Err(wrong("the URL must begin with http:// or https://")),
        };
        let (host, path) = rest.find('/').map_or((rest, ""), |at| rest.split_at(at));
        let has_port = host
            .rsplit_once(']')
            .map_or(host, |(_, port)| port)
            .contains(':');
        let host = if has_port {
            host.to_owned()
        } else {
            format!("{host}:{port}")
        };
        let server = Url::parse(&format!("{scheme}://{host}"))?;
        if server.hostname().is_empty() {
            return Err(wrong("the URL has no host"));
        }
        Ok(Endpoint {
            server,
            path: path.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_needs_no_port() {
        let parse = |text| {
            Endpoint::parse(text).map(|endpoint| (endpoint.server.to_string(), endpoint.path))
        };
        let endpoint = parse("https://discovery.etcd.io/3e86").expect("a URL");
        assert_eq!(
            endpoint,
            ("https://discovery.etcd.io:443".into(), "/3e86".into())
        );
        let endpoint = parse("http://[::1]:1/v2/keys/a").expect("a URL");
        assert_eq!(endpoint, ("http://[::1]:1".into(), "/v2/keys/a".into()));
        assert!(parse("discovery.etcd.io/a").is_err() && parse("unix://a/b").is_err());
        assert!(parse("http:///a").is_err());
    }
}
