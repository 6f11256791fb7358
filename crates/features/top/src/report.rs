//! The request and the response of `/quorate/top`.

use serde::{Deserialize, Serialize};

use crate::counts::COLUMNS;
use crate::traffic::busiest;
use crate::{Api, ClientName, Counts, Label, Space, Traffic, WINDOW, rows};

const ROWS_KEPT: usize = 100;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    /// How far to look back.
    pub seconds: u64,
}

impl Default for Query {
    fn default() -> Query {
        Query {
            seconds: WINDOW.as_secs(),
        }
    }
}

/// The three views of a cluster. The busiest rows come first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// The longest time that a member's counts cover.
    pub seconds: u64,
    pub members: Vec<MemberRow>,
    pub total: Counts,
    pub clients: Vec<ClientRow>,
    pub prefixes: Vec<PrefixRow>,
    /// `None` while the first measurement is running.
    pub space: Option<Space>,
    pub space_age_seconds: u64,
    pub quota_bytes: u64,
    /// Leases that exist now.
    pub active_leases: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemberRow {
    pub id: String,
    pub name: String,
    pub state: Coverage,
    pub error: Option<String>,
}

/// Whether a report includes the requests to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Coverage {
    Counted,
    /// It runs etcd.
    Unsupported,
    Unreachable,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClientRow {
    #[serde(flatten)]
    pub name: ClientName,
    #[serde(flatten)]
    pub counts: Counts,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PrefixRow {
    #[serde(flatten)]
    pub label: Label,
    #[serde(flatten)]
    pub counts: Counts,
}

impl Report {
    /// The views of clients and prefixes.
    #[must_use]
    pub fn of(traffic: Traffic) -> Report {
        let nodes = traffic.prefixes.into_iter();
        let nodes = nodes.map(|(node, counts)| (node, counts.columns()));
        let prefixes = rows::select(nodes.collect(), COLUMNS).into_iter();
        let prefixes = prefixes.map(|(label, columns)| (label, Counts::from_columns(columns)));
        let prefixes = busiest(prefixes, ROWS_KEPT).into_iter();
        let clients = busiest(traffic.clients, ROWS_KEPT).into_iter();
        Report {
            seconds: traffic.seconds,
            total: traffic.total,
            clients: clients
                .map(|(name, counts)| ClientRow { name, counts })
                .collect(),
            prefixes: prefixes
                .map(|(label, counts)| PrefixRow { label, counts })
                .collect(),
            ..Report::default()
        }
    }

    /// Keeps the first `rows` of each view.
    pub fn truncate(&mut self, rows: usize) {
        self.clients.truncate(rows);
        self.prefixes.truncate(rows);
        if let Some(space) = &mut self.space {
            space.prefixes.truncate(rows);
        }
    }

    /// Removes the names that v2 authentication protects: v2 keys and users.
    pub fn hide_v2(&mut self) {
        self.prefixes.retain(|row| row.label.api != Api::V2);
        for row in &mut self.clients {
            row.name.user.clear();
        }
        if let Some(space) = &mut self.space {
            space.prefixes.retain(|row| row.label.api != Api::V2);
        }
    }
}
