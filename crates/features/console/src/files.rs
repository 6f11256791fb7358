//! The static files of the console. They are part of the program.

use std::sync::OnceLock;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use transport::grpc::body::Body;

/// Nothing is loaded from elsewhere, no text becomes markup, and no other page can frame this one.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! files {
    ($($name:literal)*) => {
        [$(($name, include_bytes!(concat!("../web/", $name)) as &[u8])),*]
    };
}

#[rustfmt::skip]
const FILES: &[(&str, &[u8])] = &files![
    "index.html" "icon.svg" "style.css"
    "api.js" "bytes.js" "changes.js" "commands.js" "dialog.js" "diff.js" "dom.js" "editor.js" "errors.js" "filter.js" "formats.js" "graph.js" "health.js" "i18n.js" "load.js" "main.js"
    "permissions.js" "plans.js" "review.js" "route.js" "session.js" "stores.js" "syntax.js" "transfer.js" "yaml.js" "zh.js"
    "views/access.js" "views/certificates.js" "views/cluster.js" "views/folder.js" "views/history.js"
    "views/hosts.js" "views/key.js" "views/key-forms.js" "views/keys.js" "views/leases.js" "views/live.js" "views/live-feeds.js" "views/members.js" "views/other-api.js" "views/search.js"
    "views/services.js" "views/top.js" "views/tree.js" "views/usage.js"
];

/// Answers a request for the file with this name below [`crate::HOME`].
pub fn answer(method: &Method, name: &str, headers: &HeaderMap) -> Response<Body> {
    static PACKED: [OnceLock<Bytes>; FILES.len()] = [const { OnceLock::new() }; FILES.len()];
    let name = if name.is_empty() { "index.html" } else { name };
    let Some(at) = FILES.iter().position(|(known, _)| *known == name) else {
        return crate::plain(StatusCode::NOT_FOUND, "404 page not found");
    };
    if !matches!(*method, Method::GET | Method::HEAD) {
        return crate::plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    }
    let kind = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    let codings = headers.get_all(header::ACCEPT_ENCODING).iter();
    let is_packed = transport::metrics::prefers_gzip(codings.map(HeaderValue::as_bytes));
    let pack = || transport::gzip::compress(FILES[at].1).into();
    let body = if is_packed {
        PACKED[at].get_or_init(pack).clone()
    } else {
        Bytes::from_static(FILES[at].1)
    };
    let mut response = crate::answer(StatusCode::OK, kind, body);
    let coding = is_packed.then_some((header::CONTENT_ENCODING, "gzip"));
    let always = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::REFERRER_POLICY, "same-origin"),
    ];
    for (name, value) in always.into_iter().chain(coding) {
        let value = HeaderValue::from_static(value);
        response.headers_mut().insert(name, value);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_finding_is_translated_with_the_same_values() {
        let (_, table) = include_str!("../web/zh.js")
            .split_once("const findings")
            .unwrap();
        let kinds = health::Kind::TEMPLATES
            .iter()
            .map(|row| serde_json::json!(row));
        let remedies = health::Remedy::TEMPLATES
            .iter()
            .map(|row| serde_json::json!(row));
        let rows: Vec<_> = kinds.chain(remedies).collect();
        for row in &rows {
            let [name, english] = [0, 1].map(|at| row[at].as_str().unwrap());
            let key = format!("  '{name}':");
            let chinese = table
                .lines()
                .find(|line| line.starts_with(&key))
                .expect(name);
            for value in ["{0}", "{1}", "{2}", "{3}"] {
                assert_eq!(english.contains(value), chinese.contains(value), "{name}");
            }
        }
        assert_eq!(table.matches("\n  '").count(), rows.len());
    }

    #[test]
    fn every_file_of_the_folder_is_served() {
        let mut found = 0;
        for folder in ["", "views/"] {
            let path = format!("{}/web/{folder}", env!("CARGO_MANIFEST_DIR"));
            for entry in std::fs::read_dir(path).unwrap().map(Result::unwrap) {
                let name = format!("{folder}{}", entry.file_name().display());
                let status = answer(&Method::GET, &name, &HeaderMap::new()).status();
                assert_eq!(status.is_success(), entry.path().is_file(), "{name}");
                found += usize::from(status.is_success());
            }
        }
        assert_eq!(found, FILES.len());
    }
}
