//! The page `/metrics`: the text format of Prometheus, and its way over HTTP.
//!
//! Start with [`Page`]. Source: Prometheus `client_golang`, `promhttp/http.go` and its
//! `NegotiateContentEncoding`.

use std::fmt::{Display, Write};

use crate::gzip;
use crate::metrics::Histogram;

/// Name and value of a header.
pub type Header = (&'static str, &'static str);

const CONTENT_TYPE: Header = ("Content-Type", "text/plain; version=0.0.4; charset=utf-8");
const GZIP: Header = ("Content-Encoding", "gzip");
const VARY: Header = ("Vary", "Accept-Encoding");

/// A page of metrics that is being written.
#[derive(Debug, Default)]
pub struct Page {
    text: String,
    names_all: bool,
}

impl Page {
    /// A page that also names the metrics that have no line yet.
    pub fn naming_all() -> Page {
        Page {
            names_all: true,
            ..Page::default()
        }
    }

    /// Adds a metric of a `kind` such as `counter`. If `write` adds no line, the metric does not
    /// appear, as in etcd.
    pub fn metric(&mut self, name: &str, kind: &str, help: &str, write: impl FnOnce(&mut Lines)) {
        let page = &mut self.text;
        let before = page.len();
        let _ = writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}");
        let head_end = page.len();
        write(&mut Lines { name, page });
        if page.len() == head_end && !self.names_all {
            page.truncate(before);
        }
    }

    /// The page so far.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The headers and the body of the response to a request with these values of `Accept-Encoding`.
    pub fn into_response<'a>(
        self,
        accept_encoding: impl Iterator<Item = &'a [u8]>,
    ) -> (&'static [Header], Vec<u8>) {
        if prefers_gzip(accept_encoding) {
            (
                &[CONTENT_TYPE, GZIP, VARY],
                gzip::compress(self.text.as_bytes()),
            )
        } else {
            (&[CONTENT_TYPE, VARY], self.text.into_bytes())
        }
    }
}

/// Writes the lines of one metric.
pub struct Lines<'a> {
    name: &'a str,
    page: &'a mut String,
}

impl Lines<'_> {
    /// Writes one line. The caller sorts the labels by name.
    pub fn put(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.line("", labels, None, value);
    }

    /// Writes a histogram with labels if it has counted something.
    pub fn buckets(&mut self, labels: &[(&str, &str)], histogram: &Histogram) {
        if histogram.counts().any(|count| count > 0) {
            self.every_bucket(labels, histogram);
        }
    }

    /// Writes a histogram even if it is empty.
    pub fn every_bucket(&mut self, labels: &[(&str, &str)], histogram: &Histogram) {
        let mut sum = 0;
        let bounds = histogram.bounds().iter().map(|bound| go_float(*bound));
        let bounds = bounds.chain(["+Inf".to_owned()]);
        for (bound, count) in bounds.zip(histogram.counts()) {
            sum += count;
            self.line("_bucket", labels, Some(&bound), sum);
        }
        let seconds = histogram.sum().as_secs_f64();
        self.line("_sum", labels, None, seconds);
        self.line("_count", labels, None, sum);
    }

    /// Writes one line. The bound of a bucket becomes its last label.
    fn line(
        &mut self,
        suffix: &str,
        labels: &[(&str, &str)],
        bound: Option<&str>,
        value: impl Display,
    ) {
        let page = &mut *self.page;
        page.push_str(self.name);
        page.push_str(suffix);
        let bound = bound.map(|bound| ("le", bound));
        let mut before = '{';
        for (label, text) in labels.iter().copied().chain(bound) {
            let _ = write!(page, "{before}{label}=\"{}\"", escape(text));
            before = ',';
        }
        let end = if before == ',' { "}" } else { "" };
        let _ = writeln!(page, "{end} {value}");
    }
}

/// Escapes a label's value as the format requires.
fn escape(text: &str) -> std::borrow::Cow<'_, str> {
    if !text.contains(['\\', '"', '\n']) {
        return text.into();
    }
    text.replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
        .into()
}

/// Formats a number like Go, without the rounding errors of binary fractions.
fn go_float(number: f64) -> String {
    let number = (number * 1e6).round() / 1e6;
    if number < 1e6 {
        return number.to_string();
    }
    let text = format!("{number:e}");
    match text.split_once('e') {
        Some((digits, exponent)) => format!("{digits}e+{exponent:0>2}"),
        None => text,
    }
}

/// Whether these values of `Accept-Encoding` rank gzip above no compression. As in promhttp, names
/// are in lower case, and a tie means no compression: so does `*`.
pub fn prefers_gzip<'a>(values: impl Iterator<Item = &'a [u8]>) -> bool {
    let (mut gzip, mut identity) = (0_f64, 0_f64);
    for value in values.filter_map(|value| str::from_utf8(value).ok()) {
        // The rest of a value is ignored after its first mistake.
        for (name, weight) in value.split(',').map_while(coding) {
            match name {
                "gzip" => gzip = gzip.max(weight),
                "identity" | "*" => identity = identity.max(weight),
                _ => {}
            }
        }
    }
    gzip > identity
}

/// Reads `name` or `name;q=0.5`.
fn coding(text: &str) -> Option<(&str, f64)> {
    let (name, weight) = text.split_once(';').unwrap_or((text, "q=1"));
    let (name, weight) = (name.trim(), weight.trim().strip_prefix("q=")?);
    if name.is_empty() || !weight.starts_with(['0', '1']) {
        return None;
    }
    Some((name, weight.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_histogram_is_cumulative_and_its_bounds_are_written_as_etcd_does() {
        let histogram = Histogram::new(0.001, 3);
        histogram.observe(Duration::from_micros(1500));
        histogram.observe(Duration::from_secs(5));
        let mut page = String::new();
        let mut lines = Lines {
            name: "h",
            page: &mut page,
        };
        lines.buckets(&[("a", "b")], &histogram);
        assert_eq!(
            page,
            "h_bucket{a=\"b\",le=\"0.001\"} 0\nh_bucket{a=\"b\",le=\"0.002\"} 1\n\
             h_bucket{a=\"b\",le=\"0.004\"} 1\nh_bucket{a=\"b\",le=\"+Inf\"} 2\n\
             h_sum{a=\"b\"} 5.0015\nh_count{a=\"b\"} 2\n"
        );
    }

    #[test]
    fn large_bounds_are_written_as_go_writes_them() {
        assert_eq!(go_float(524_288.0), "524288");
        assert_eq!(go_float(1_048_576.0), "1.048576e+06");
        assert_eq!(go_float(0.0001 * 8.0), "0.0008");
    }

    #[test]
    fn labels_are_escaped() {
        assert_eq!(escape("a\"b\\c\nd"), "a\\\"b\\\\c\\nd");
    }

    #[test]
    fn a_metric_without_lines_does_not_appear() {
        let mut page = Page::default();
        page.metric("a", "gauge", "One.", |lines| lines.put(&[], 1));
        page.metric("b", "histogram", "None.", |lines| {
            lines.buckets(&[], &Histogram::new(1.0, 1));
        });
        assert_eq!(page.text(), "# HELP a One.\n# TYPE a gauge\na 1\n");
    }

    #[test]
    fn a_page_is_compressed_only_for_clients_that_prefer_it() {
        let respond = |accepted: &str| {
            let text = "a 1\n".to_owned();
            Page {
                text,
                ..Page::default()
            }
            .into_response([accepted.as_bytes()].into_iter())
        };
        for accepted in ["", "*", "gzip;q=0", "gzip, identity", "GZIP"] {
            let plain = (&[CONTENT_TYPE, VARY][..], b"a 1\n".to_vec());
            assert_eq!(respond(accepted), plain, "{accepted}");
        }
        let (headers, body) = respond("identity;q=0.5, gzip");
        assert_eq!(headers, [CONTENT_TYPE, GZIP, VARY]);
        let mut text = String::new();
        let read = flate2::read::GzDecoder::new(&body[..]).read_to_string(&mut text);
        read.expect("gzip");
        assert_eq!(text, "a 1\n");
    }
}
