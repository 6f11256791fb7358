//! Headers that members send with each request, and the checks that reject a sender.
//!
//! Source: upstream `server/etcdserver/api/rafthttp/{util,http}.go`. On a version that it can't
//! parse, etcd panics and closes the connection; here the version counts as incompatible.

use http::header::{HeaderMap, HeaderName, HeaderValue};
use state::membership::{id_from_hex, id_to_hex};

use state::version::Version;

use super::rows;
use crate::peer::client::urls_value;
pub(crate) use crate::peer::client::{CLUSTER_ID, PEER_URLS};
use crate::peer_versions::PeerVersion;
use transport::url::Url;

pub(crate) use crate::peer::repair::protocol::SERVER_FROM;
pub(crate) const SERVER_VERSION: HeaderName = HeaderName::from_static("x-server-version");
pub(crate) const MIN_CLUSTER_VERSION: HeaderName = HeaderName::from_static("x-min-cluster-version");
pub(crate) const RAFT_TO: HeaderName = HeaderName::from_static("x-raft-to");
/// Snapshot format that the sender accepts besides etcd's backend file. Members of etcd ignore it.
pub(crate) const SNAPSHOT_FORMS: HeaderName = HeaderName::from_static("x-quorate-snapshots");
/// Kinds of log entries that the sender applies besides etcd's, separated by commas.
const ENTRIES: HeaderName = HeaderName::from_static("x-quorate-entries");
const RENUMBER: &str = "renumber";
const WITNESS: &str = "witness";
const OWN_ENTRIES: &str = "renumber,witness";

/// Oldest cluster version that supports this protocol. Source: upstream
/// `api/version`, `MinClusterVersion`.
const MIN_CLUSTER: &str = "3.0.0";
/// Oldest release of etcd that applies entries as we do.
const MIN_ETCD: &str = "3.4.0";
/// Version of a sender without version headers.
const VERSION_BEFORE_HEADERS: &str = "2.0.0";

/// Reasons to reject a request of another member. The texts are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PreconditionError {
    IncompatibleVersion,
    ClusterIdMismatch,
    /// Only Quorate sends this one.
    LineageMismatch,
}

impl PreconditionError {
    pub(crate) const ALL: [PreconditionError; 3] = [
        PreconditionError::IncompatibleVersion,
        PreconditionError::ClusterIdMismatch,
        PreconditionError::LineageMismatch,
    ];

    pub(crate) fn text(self) -> &'static str {
        match self {
            PreconditionError::IncompatibleVersion => "incompatible version",
            PreconditionError::ClusterIdMismatch => "cluster ID mismatch",
            PreconditionError::LineageMismatch => crate::peer::lineage::MISMATCH,
        }
    }
}

/// The identity that this member sends in peer protocol headers.
#[derive(Clone, Debug)]
pub(crate) struct LocalIdentity {
    pub member_id: u64,
    pub cluster_id: u64,
    /// Peer URLs, for members that do not know this one yet.
    urls: Option<HeaderValue>,
}

impl LocalIdentity {
    pub(crate) fn new(cluster_id: u64, member_id: u64, urls: &[Url]) -> LocalIdentity {
        LocalIdentity {
            member_id,
            cluster_id,
            // Without this header, members learn the URLs from the log.
            urls: urls_value(urls),
        }
    }

    /// The cluster's id as a header value.
    pub(crate) fn cluster(&self) -> HeaderValue {
        hex(self.cluster_id)
    }

    /// Adds the headers of every request that this member sends. `version` is the one it
    /// advertises.
    ///
    /// The minimum version in the headers makes etcd 3.2 and 3.3 refuse the request. Quorate may
    /// advertise such a version too, so a request `to_quorate` names a lower minimum.
    pub(crate) fn introduce(&self, headers: &mut HeaderMap, version: Version, to_quorate: bool) {
        let wanted = if to_quorate { MIN_CLUSTER } else { MIN_ETCD };
        headers.insert(SERVER_FROM, hex(self.member_id));
        headers.insert(SERVER_VERSION, version_value(version));
        headers.insert(MIN_CLUSTER_VERSION, HeaderValue::from_static(wanted));
        headers.insert(CLUSTER_ID, self.cluster());
        headers.insert(SNAPSHOT_FORMS, HeaderValue::from_static(rows::ROWS));
        headers.insert(ENTRIES, HeaderValue::from_static(OWN_ENTRIES));
        if let Some(urls) = &self.urls {
            headers.insert(PEER_URLS, urls.clone());
        }
    }

    /// Checks that a request comes from this cluster, and from a version
    /// compatible with `local`, ours.
    ///
    /// # Errors
    /// The reason for the rejection.
    pub(crate) fn check(
        &self,
        headers: &HeaderMap,
        local: Version,
    ) -> Result<(), PreconditionError> {
        let version = |name: &HeaderName| {
            let text = match text_of(headers, name) {
                "" => VERSION_BEFORE_HEADERS,
                text => text,
            };
            minor_of(text).ok_or(PreconditionError::IncompatibleVersion)
        };
        let remote = version(&SERVER_VERSION)?;
        let wanted = version(&MIN_CLUSTER_VERSION)?;

        let local = (u64::from(local.major), u64::from(local.minor));
        let oldest = minor_of(MIN_CLUSTER).expect("our own version can be read");
        let local = local.max(minor_of(MIN_ETCD).expect("our own version can be read"));
        if remote < oldest || wanted > local || is_old_etcd(headers) {
            return Err(PreconditionError::IncompatibleVersion);
        }

        if text_of(headers, &CLUSTER_ID) != id_to_hex(self.cluster_id) {
            return Err(PreconditionError::ClusterIdMismatch);
        }
        Ok(())
    }
}

/// The program of the sender.
pub(crate) fn program(headers: &HeaderMap) -> PeerVersion {
    let mut entries = text_of(headers, &ENTRIES).split(',');
    match minor_of(text_of(headers, &SERVER_VERSION)) {
        _ if entries.any(|kind| kind == RENUMBER) => PeerVersion::Quorate,
        Some(version) if version >= (3, 6) => PeerVersion::EtcdWithoutV2,
        _ => PeerVersion::EtcdWithV2,
    }
}

/// Whether the sender applies the entries that add and remove a witness.
pub(crate) fn supports_witness(headers: &HeaderMap) -> bool {
    text_of(headers, &ENTRIES)
        .split(',')
        .any(|kind| kind == WITNESS)
}

/// Whether the sender is a release of etcd that can't be in one cluster with us.
pub(crate) fn is_old_etcd(headers: &HeaderMap) -> bool {
    !is_quorate(headers) && minor_of(text_of(headers, &SERVER_VERSION)) < minor_of(MIN_ETCD)
}

/// Whether the sender is Quorate, and not etcd.
pub(crate) fn is_quorate(headers: &HeaderMap) -> bool {
    text_of(headers, &SNAPSHOT_FORMS) == rows::ROWS
}

/// A version as a header value.
pub(crate) fn version_value(version: Version) -> HeaderValue {
    HeaderValue::from_str(&version.to_string()).expect("digits and dots")
}

/// An id as a header value.
pub(crate) fn hex(id: u64) -> HeaderValue {
    HeaderValue::from_str(&id_to_hex(id)).expect("digits")
}

/// Text of a header; empty if the header is missing.
pub(crate) fn text_of<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a str {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or("")
}

/// Id of the sender's cluster, from the headers of an answer.
pub(crate) fn cluster_of(headers: &HeaderMap) -> String {
    text_of(headers, &CLUSTER_ID).to_owned()
}

/// Id and peer URLs of the sender; `None` if one of them is missing or invalid.
pub(crate) fn sender(headers: &HeaderMap) -> Option<(u64, Vec<Url>)> {
    let from = id_from_hex(text_of(headers, &SERVER_FROM)).filter(|id| *id != 0)?;
    let urls = urls_of(text_of(headers, &PEER_URLS))?;
    Some((from, urls))
}

/// The first 16 peer URLs in a header; `None` if one of them can't be parsed.
pub(crate) fn urls_of(text: &str) -> Option<Vec<Url>> {
    const URLS_MAX: usize = 16;
    let urls: Vec<Url> = text
        .split(',')
        .take(URLS_MAX)
        .map(Url::parse)
        .collect::<Result<_, _>>()
        .ok()?;
    Some(urls)
}

/// Major and minor of a version like `3.7.0-rc.1+git`.
fn minor_of(text: &str) -> Option<(u64, u64)> {
    let numbers = text.split(['-', '+']).next()?;
    let mut parts = numbers.split('.').map(|part| {
        let is_plain = !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        is_plain.then(|| part.parse::<u64>().ok()).flatten()
    });
    let (major, minor, _patch) = (parts.next()??, parts.next()??, parts.next()??);
    parts.next().is_none().then_some((major, minor))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local() -> Version {
        Version::parse("3.7.1").expect("a version")
    }

    fn own() -> LocalIdentity {
        let url = Url::parse("http://127.0.0.1:2380").expect("a URL");
        LocalIdentity::new(0xab, 1, &[url])
    }

    /// The refusal of a request whose header `name` is changed to `value`, or left out.
    fn check(name: HeaderName, value: Option<&'static str>) -> Option<PreconditionError> {
        let mut headers = HeaderMap::new();
        own().introduce(&mut headers, local(), false);
        match value {
            Some(value) => headers.insert(name, HeaderValue::from_static(value)),
            None => headers.remove(name),
        };
        own().check(&headers, local()).err()
    }

    #[test]
    fn etcd_keeps_v2_keys_up_to_3_5_and_quorate_in_every_version() {
        let mut headers = HeaderMap::new();
        own().introduce(&mut headers, local(), false);
        assert_eq!(program(&headers), PeerVersion::Quorate);
        headers.remove(ENTRIES);
        headers.remove(SNAPSHOT_FORMS);
        for (version, keeps) in [("3.4.23", true), ("3.5.1", true), ("3.6.0-rc.1", false)] {
            headers.insert(SERVER_VERSION, HeaderValue::from_static(version));
            assert_eq!(
                program(&headers) == PeerVersion::EtcdWithV2,
                keeps,
                "{version}"
            );
        }
    }

    #[test]
    fn members_of_this_cluster_and_of_a_version_in_reach_are_let_in() {
        let versions = [
            "3.0.0",
            "3.4.23",
            "3.5.1",
            "3.6.0-rc.1",
            "3.99.0+git",
            "4.0.0",
        ];
        for version in versions {
            assert_eq!(check(SERVER_VERSION, Some(version)), None, "{version}");
        }
        assert_eq!(check(MIN_CLUSTER_VERSION, Some("3.7.9")), None);
        assert_eq!(check(CLUSTER_ID, Some("ab")), None);
    }

    #[test]
    fn others_are_told_why_not() {
        let incompatible = Some(PreconditionError::IncompatibleVersion);
        for version in ["2.3.8", "", "3", "3.5", "3.5.x", "v3.5.1", "3.5.1.1", "+"] {
            assert_eq!(
                check(SERVER_VERSION, Some(version)),
                incompatible,
                "{version}"
            );
        }
        assert_eq!(check(SERVER_VERSION, None), incompatible);
        assert_eq!(check(MIN_CLUSTER_VERSION, Some("3.8.0")), incompatible);
        let mismatch = Some(PreconditionError::ClusterIdMismatch);
        for id in ["ac", "AB", "0ab", ""] {
            assert_eq!(check(CLUSTER_ID, Some(id)), mismatch, "{id}");
        }
        assert_eq!(check(CLUSTER_ID, None), mismatch);
    }

    #[test]
    fn a_sender_can_be_reached_only_with_an_id_and_urls_that_can_be_read() {
        let mut headers = HeaderMap::new();
        own().introduce(&mut headers, local(), false);
        let (from, urls) = sender(&headers).expect("introduced");
        assert_eq!((from, urls.len()), (1, 1));
        for urls in ["", "ftp://a:1", "http://a:1,,"] {
            headers.insert(PEER_URLS, HeaderValue::from_static(urls));
            assert_eq!(sender(&headers), None, "{urls}");
        }
        headers.insert(
            PEER_URLS,
            HeaderValue::from_static("http://a:1,https://b:2"),
        );
        headers.insert(SERVER_FROM, HeaderValue::from_static("0"));
        assert_eq!(sender(&headers), None);
    }

    #[test]
    fn changed_headers_never_panic() {
        let mut good = HeaderMap::new();
        own().introduce(&mut good, local(), false);
        let samples: Vec<&[u8]> = good.values().map(HeaderValue::as_bytes).collect();
        fuzz::target("peer-headers", &samples, |value| {
            let Ok(value) = HeaderValue::from_bytes(value) else {
                return;
            };
            for name in good.keys() {
                let mut headers = good.clone();
                headers.insert(name, value.clone());
                let _ = (
                    own().check(&headers, local()),
                    sender(&headers),
                    program(&headers),
                );
            }
        });
    }
}
