//! Formats a diagnosis for people. All text from servers is escaped.

use std::time::Duration;

use cli::harmless;
use health::{Assessed, Diagnosis, Finding, Health, Member, Remedy, Report, Severity};

use super::hosts::Hosts;
use crate::page::wrap_within;
use crate::terminal;
use crate::units::size;

// SGR parameters.
const PLAIN: &str = "";
const BOLD: &str = "1";
const DIM: &str = "2";
const RED: &str = "1;31";
const GREEN: &str = "1;32";
const YELLOW: &str = "1;33";
const CYAN: &str = "36";

/// Width of the labels of facts and findings.
const MARGIN: usize = 10;
/// Longer table cells are truncated.
const CELL_CHARS_MAX: usize = 64;
const GAP: usize = 2;
/// The columns after the name, for a terminal that needs several tables: health, then resources.
const NARROW_TABLES: [&[usize]; 2] = [&[1, 7, 2, 4], &[3, 5, 6]];

pub(super) fn text(diagnosis: &Diagnosis, hosts: Option<&Hosts>, has_color: bool) -> String {
    let page = Page { has_color };
    let state = &diagnosis.state;
    let hosts = hosts.map(|hosts| page.paragraph(DIM, "Hosts", &hosts.text()));
    let mut sections = vec![
        page.headline(diagnosis),
        page.members(state),
        page.facts(diagnosis) + hosts.as_deref().unwrap_or_default(),
    ];
    let findings = state.assessment.findings.iter();
    sections.extend(findings.map(|finding| page.finding(finding, &state.overview.members)));
    sections.retain(|section| !section.is_empty());
    sections.join("\n")
}

struct Page {
    has_color: bool,
}

impl Page {
    fn paint(&self, style: &str, text: &str) -> String {
        if self.has_color && style != PLAIN {
            return format!("\x1b[{style}m{text}\x1b[0m");
        }
        text.to_owned()
    }

    fn paragraph(&self, style: &str, label: &str, text: &str) -> String {
        self.paint(style, label)
            + &wrap_within(terminal::width(), "", MARGIN, &harmless(text))[label.len()..]
    }

    fn headline(&self, Diagnosis { cluster, state, .. }: &Diagnosis) -> String {
        let Assessed {
            assessment,
            overview,
        } = state;
        let mut line = match assessment.health {
            _ if assessment
                .findings
                .iter()
                .any(|it| it.remedy == Remedy::JoinOneCluster) =>
            {
                return self.paint(RED, "The members have not formed one cluster.") + "\n";
            }
            _ if assessment.findings.iter().any(Finding::is_split_brain) => {
                self.paint(RED, "Two histories of the cluster conflict.")
            }
            Health::Healthy => self.paint(GREEN, "The cluster is healthy."),
            Health::Degraded => self.paint(YELLOW, "The cluster is degraded."),
            Health::Unavailable => self.paint(RED, "The cluster cannot accept writes."),
            Health::Unknown => self.paint(RED, "The cluster's health is unknown."),
        };

        if cluster.is_some() {
            let members = overview.members.iter();
            let up = members
                .filter(|member| member.reports(|it| !it.is_empty()))
                .count();
            line += &format!(" {up} of {} members up.", overview.members.len());
        }
        match assessment
            .failures_tolerated
            .filter(|_| assessment.health != Health::Unavailable)
        {
            None => {}
            Some(0) => line += " Losing a voting member would stop writes.",
            Some(1) => line += " Tolerates 1 member failure.",
            Some(count) => line += &format!(" Tolerates {count} member failures."),
        }
        if width(&line) > terminal::width() {
            line = line.replace(" Losing", "\nLosing");
        }
        line + "\n"
    }

    fn members(&self, state: &Assessed) -> String {
        if state.overview.members.is_empty() {
            return String::new();
        }
        let header = [
            "MEMBER",
            "ROLE",
            "ENDPOINT",
            "VERSION",
            "LAG",
            "SIZE/QUOTA",
            "MEMORY",
            "STATE",
        ];
        let mut rows = vec![header.map(|title| (DIM, title.to_owned()))];
        rows.extend(
            state
                .overview
                .members
                .iter()
                .map(|member| row(member, state)),
        );

        let widths: [usize; 8] = std::array::from_fn(|column| {
            let cells = rows.iter().map(|row| width(&row[column].1));
            cells.max().unwrap_or(0)
        });
        let tables = divide(widths, terminal::width())
            .into_iter()
            .map(|columns| {
                let mut table = String::new();
                for row in &rows {
                    let cells = columns.iter().map(|column| {
                        let (style, text) = &row[*column];
                        self.paint(style, text) + &" ".repeat(widths[*column] - width(text) + GAP)
                    });
                    table += cells.collect::<String>().trim_end();
                    table.push('\n');
                }
                table
            });
        Vec::from_iter(tables).join("\n")
    }

    fn facts(&self, Diagnosis { cluster, state, .. }: &Diagnosis) -> String {
        let Some(cluster) = cluster else {
            return String::new();
        };
        let reports = || {
            state
                .overview
                .members
                .iter()
                .flat_map(|member| &member.report)
        };

        let latest = reports().max_by_key(|report| (!report.is_quarantined, report.applied));
        let mut data = vec![cluster.to_string()];
        data.extend(latest.and_then(|it| Some(format!("revision {}", it.revision.as_ref()?))));
        let keys = |count: u64| match count {
            1 => "1 key".to_owned(),
            _ => format!("{count} keys"),
        };
        data.extend(latest.and_then(|it| match it.v2_keys {
            Some(v2) => Some(format!("{} in v3, {} in v2", keys(it.keys?), keys(v2))),
            None => it.keys.map(keys),
        }));

        let alarms = state.overview.alarms.iter().map(|alarm| {
            let member = state
                .overview
                .members
                .iter()
                .find(|member| member.id == alarm.member);
            let name = member.map_or(alarm.member.to_string(), Member::label);
            format!("{} on {name}", alarm.kind)
        });
        let alarms = alarms.reduce(|list, alarm| format!("{list}, {alarm}"));

        let settings = reports().filter_map(|report| report.backups.as_ref());
        let uploader = settings.max_by_key(|backups| backups.as_ref().map(|it| it.is_uploading));
        let expiry = reports()
            .filter_map(|report| report.certificate_expiry)
            .min()
            .map(|end| {
                let end = Duration::from_secs(end.try_into().unwrap_or(0));
                format!("earliest certificate expiry {}", go::rfc3339::seconds(end))
            });
        let urls = reports().filter_map(|report| Some(&report.witness.as_ref()?.url));
        let witness = urls.max().map(|url| match url.as_str() {
            "" => "configured".to_owned(),
            url => url.to_owned(),
        });

        let facts = [
            ("Cluster", Some(data.join(", "))),
            (
                "History",
                reports().find_map(|it| Some(it.lineage?.to_string())),
            ),
            ("Witness", witness),
            ("Alarms", alarms.or(Some("none".into()))),
            (
                "Backups",
                uploader.map(|it| it.as_ref().map_or("disabled".into(), backups)),
            ),
            ("TLS", expiry),
        ];
        let line = |(label, text): (_, Option<String>)| Some(self.paragraph(DIM, label, &text?));
        facts.into_iter().filter_map(line).collect()
    }

    fn finding(&self, finding: &Finding, members: &[Member]) -> String {
        let (style, label) = match finding.severity {
            Severity::Critical => (RED, "CRITICAL"),
            Severity::Warning => (YELLOW, "WARNING"),
            Severity::Advice => (BOLD, "ADVICE"),
        };
        let mut text = self.paragraph(style, label, &finding.message);
        let member = members
            .iter()
            .find(|member| Some(member.id) == finding.member);
        if let Some(error) = member.and_then(|member| member.error.as_ref()) {
            text += &self.paragraph(PLAIN, "", &format!("Connection: {error}"));
        }
        text += &self.advice(&finding.advice, &finding.commands);
        if let Some(other) = &finding.alternative {
            text += &self.advice(&other.text, &other.commands);
        }
        text
    }

    fn advice(&self, advice: &str, commands: &[String]) -> String {
        let mut text = self.paragraph(PLAIN, "", advice);
        for command in commands {
            text += &format!("{:MARGIN$}  {}\n", "", self.paint(CYAN, &harmless(command)));
        }
        text
    }
}

/// The columns of each table that fits into `room`. Every table begins with the member's name.
fn divide(widths: [usize; 8], room: usize) -> Vec<Vec<usize>> {
    let fits = |columns: &[usize]| {
        let total: usize = columns.iter().map(|column| widths[*column] + GAP).sum();
        total - GAP <= room
    };
    let all = Vec::from_iter(0..widths.len());
    if fits(&all) {
        return vec![all];
    }

    let mut tables: Vec<Vec<usize>> = Vec::new();
    for group in NARROW_TABLES {
        let mut table = vec![0];
        for column in group {
            table.push(*column);
            if table.len() > 2 && !fits(&table) {
                table.pop();
                tables.push(std::mem::replace(&mut table, vec![0, *column]));
            }
        }
        tables.push(table);
    }
    tables
}

/// The style and text of each cell.
fn row(member: &Member, state: &Assessed) -> [(&'static str, String); 8] {
    let (style, role) = match &member.report {
        None if member.waiting.is_some() => (YELLOW, "waiting"),
        None if member.client_urls.is_empty() => (YELLOW, "unstarted"),
        None => (RED, "unreachable"),
        Some(report) if report.is_empty() => (YELLOW, "unknown"),
        Some(report) if report.is_quarantined => (RED, "quarantined"),
        Some(report) if report.is_read_replica => (PLAIN, "read replica"),
        _ if member.is_learner => (PLAIN, "learner"),
        _ if state.assessment.leader == Some(member.id) => (GREEN, "leader"),
        Some(it) if it.is_leaderless() || state.assessment.leader.is_none() => {
            (YELLOW, "no leader")
        }
        _ => (PLAIN, "follower"),
    };

    let unknown = Report::default();
    let report = member.report.as_ref().unwrap_or(&unknown);
    let latest = state
        .overview
        .members
        .iter()
        .filter_map(Member::applied)
        .max();
    let lag = latest
        .zip(report.applied)
        .map(|(latest, own)| (latest - own).to_string());
    let urls = [&member.dial_urls, &member.client_urls, &member.peer_urls];
    let url = urls.into_iter().flatten().next();

    let cells = [
        (BOLD, member.label()),
        (style, role.to_owned()),
        (PLAIN, url.cloned().unwrap_or_default()),
        (PLAIN, report.program.clone()),
        (PLAIN, lag.unwrap_or_default()),
        (PLAIN, usage(report.size, report.quota)),
        (PLAIN, usage(report.memory, report.memory_limit)),
        (
            PLAIN,
            member.state().map(|it| it.to_string()).unwrap_or_default(),
        ),
    ];
    cells.map(|(style, text)| {
        let text = harmless(&text);
        match text.char_indices().nth(CELL_CHARS_MAX) {
            Some((end, _)) => (style, format!("{}...", &text[..end])),
            None if text.is_empty() => (DIM, "-".to_owned()),
            None => (style, text),
        }
    })
}

/// Approximate terminal columns: CJK characters and emoji take two.
fn width(text: &str) -> usize {
    text.chars().map(|c| 1 + usize::from(c >= '\u{2e80}')).sum()
}

fn usage(used: Option<u64>, limit: Option<u64>) -> String {
    match (used, limit) {
        (Some(used), Some(limit @ 1..)) => format!("{}/{}", size(used), size(limit)),
        _ => used.map(size).unwrap_or_default(),
    }
}

fn backups(backups: &health::Backups) -> String {
    let age = |seconds: f64| match seconds as u64 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    };
    let mut parts = vec![backups.url.clone()];
    parts.push(match &backups.revision {
        _ if !backups.is_uploading => "not uploading".to_owned(),
        Some(revision) => format!(
            "revision {revision}, {} behind",
            age(backups.behind_seconds)
        ),
        None => "no upload by this leader yet".to_owned(),
    });
    parts.extend(
        backups
            .verified_seconds
            .map(|seconds| format!("verified {} ago", age(seconds))),
    );
    parts.retain(|part| !part.is_empty());
    parts.join(", ")
}
