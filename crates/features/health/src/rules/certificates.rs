//! The rules about expiring certificates and CA rotations.

use super::Rules;
use crate::Kind::*;
use crate::Remedy::*;
use crate::Severity::{Advice, Warning};
use crate::{Finding, Kind, Member, Remedy, Report, Rotation, Severity, shell_quote};

const DAYS_MIN: u64 = 14;

/// The kind that applies to a certificate, and the days to or since its `end`.
fn expiry(end: i64, now: i64, [expiring, expired]: [Kind; 2]) -> Option<(Kind, u64)> {
    let days = end.abs_diff(now).div_ceil(86_400);
    match days {
        _ if end <= now => Some((expired, days)),
        ..=DAYS_MIN => Some((expiring, days)),
        _ => None,
    }
}

/// A managed certificate is renewed after half of its lifetime.
fn is_overdue(report: &Report, end: i64, now: i64) -> bool {
    report
        .certificate_lifetime
        .is_none_or(|lifetime| end <= now || end.abs_diff(now) <= lifetime / 4)
}

fn renew(name: &str) -> String {
    format!("quorate cert renew {}", shell_quote(name))
}

impl Rules<'_> {
    pub(super) fn certificates(&mut self, member: &Member, report: &Report, now: i64) {
        if let Some(end) = report.certificate_expiry
            && let Some((kind, days)) = expiry(end, now, [CertificateExpiring, CertificateExpired])
            && is_overdue(report, end, now)
        {
            let remedy = report
                .certificate_lifetime
                .map_or(RenewCertificate, |_| CheckRenewal);
            self.add((Warning, kind, remedy), Some(member), &[&days]);
        }
        if let Some(end) = report.witness_certificate_expiry
            && let Some((kind, days)) = expiry(
                end,
                now,
                [WitnessCertificateExpiring, WitnessCertificateExpired],
            )
        {
            self.add((Warning, kind, RenewCertificate), Some(member), &[&days]);
        }
    }

    pub(super) fn client_certificates(&mut self, now: i64) {
        // Only a member that was asked for an overview reports these, after asking all others.
        let newest = self.reports().max_by_key(|report| {
            let has_news = !report.client_certificates.is_empty()
                || report.rotation.is_some()
                || report.borrowed_certificate_expiry.is_some();
            (has_news, report.applied)
        });
        let Some(report) = newest else {
            return;
        };
        for certificate @ (name, end) in &report.client_certificates {
            let Some((kind, days)) = expiry(
                *end,
                now,
                [ClientCertificateExpiring, ClientCertificateExpired],
            ) else {
                continue;
            };
            if report.undeployed_certificates.contains(certificate) {
                self.add(
                    (Warning, kind, DeployClientCertificate),
                    None,
                    &[name, &days],
                );
            } else {
                self.add_command(
                    (Warning, kind, RenewClientCertificate),
                    &[name, &days],
                    renew(name),
                );
            }
        }
        if report
            .borrowed_certificate_expiry
            .is_some_and(|end| is_overdue(report, end, now))
        {
            self.add(
                (Advice, BorrowedCertificateExpiring, IssueClientCertificate),
                None,
                &[],
            );
        }
        if let Some(rotation) = &report.rotation {
            self.rotation(rotation);
        }
    }

    fn rotation(&mut self, rotation: &Rotation) {
        let rotate = "quorate cert rotate-ca";
        if rotation.is_exposed {
            return self.add_command(
                (Warning, RotationExposed, RotateAgain),
                &[],
                rotate.to_owned(),
            );
        }
        for name in &rotation.to_renew {
            self.add_command(
                (Advice, RotationWaiting, RenewClientCertificate),
                &[name],
                renew(name),
            );
        }
        for name in &rotation.to_deploy {
            self.add(
                (Advice, RotationWaiting, DeployClientCertificate),
                None,
                &[name],
            );
        }
        if rotation.to_renew.is_empty() && rotation.to_deploy.is_empty() {
            self.add_command(
                (Advice, RotationUnfinished, FinishRotation),
                &[],
                format!("{rotate} --finish"),
            );
        }
    }

    /// Adds a finding with a command that needs a quorum.
    fn add_command(
        &mut self,
        rule: (Severity, Kind, Remedy),
        values: &[&dyn ToString],
        command: String,
    ) {
        if !self.has_quorum() {
            return self.add((rule.0, rule.1, RestoreQuorumFirst), None, values);
        }
        self.result.add(Finding {
            commands: vec![command],
            ..Finding::new(rule, None, values)
        });
    }
}
