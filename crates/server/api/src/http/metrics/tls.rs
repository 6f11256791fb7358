//! Metrics of TLS, shown only if it is used. etcd has none.

use transport::tls::TlsIdentity;

use super::{Lines, Now, Row, row};

#[rustfmt::skip]
pub(super) const TABLE: &[Row] = &[
    row("etcd_network_tls_files_stale", "gauge", "Whether previously loaded TLS files are still in use because reloading failed (1) or not (0).",
        |lines, now| each(now, |side| lines.put(&[("side", side.role().name())], side.counts.is_stale.get()))),
    row("etcd_network_tls_handshakes_total", "counter", "Total number of incoming TLS handshakes, by result.", handshakes),
    row("etcd_network_tls_not_after_timestamp_seconds", "gauge", "Unix time at which a certificate expires or a CRL is due for update; the earliest in each file, or among the issued client certificates that are not replaced.", expiries),
    row("etcd_network_tls_reloads_total", "counter", "Total number of TLS file reloads, by result.", reloads),
];

fn each(now: &Now, mut write: impl FnMut(&TlsIdentity)) {
    let sides = now.member.tls.each().into_iter();
    for side in sides.filter(|side| side.is_used()) {
        write(side);
    }
}

fn expiries(lines: &mut Lines, now: &Now) {
    each(now, |side| {
        for (kind, end) in side.ends() {
            lines.put(&[("side", side.role().name()), ("kind", kind)], end);
        }
    });
    if let Some(managed) = &now.member.settings().managed
        && let Some(end) = managed.first_client_expiry(&now.member.view.load())
    {
        lines.put(&[("side", "client"), ("kind", "issued")], end);
    }
    if let Some(end) = member::overview::witness_certificate_expiry(now.member) {
        lines.put(&[("side", "witness"), ("kind", "client-certificate")], end);
    }
}

fn handshakes(lines: &mut Lines, now: &Now) {
    each(now, |side| {
        for (result, count) in [
            ("succeeded", &side.counts.succeeded),
            ("failed", &side.counts.failed),
            ("timed_out", &side.counts.timed_out),
            ("refused", &side.counts.refused),
        ] {
            let labels = [("side", side.role().name()), ("result", result)];
            lines.put(&labels, count.get());
        }
    });
}

fn reloads(lines: &mut Lines, now: &Now) {
    each(now, |side| {
        for (result, count) in [
            ("succeeded", &side.counts.reloads),
            ("failed", &side.counts.reload_failures),
        ] {
            let labels = [("side", side.role().name()), ("result", result)];
            lines.put(&labels, count.get());
        }
    });
}
