//! Answers about members, endpoints and alarms.

use prost::Message;
use proto::etcdserverpb::{
    AlarmMember, AlarmResponse, DowngradeResponse, HashKvResponse, Member, MemberListResponse,
    MoveLeaderResponse, ResponseHeader, StatusResponse,
};
use storage::human;

use super::json::{self, Object};
use super::table::table;
use super::{Out, Printable, Printer, line, quoted};

/// A changed member: what was done, to which one, and the members afterwards.
pub(crate) struct MemberChanged {
    /// `removed from`, as in `Member ID removed from cluster ID`.
    pub(crate) change: &'static str,
    pub(crate) id: u64,
    pub(crate) header: Option<ResponseHeader>,
    /// Only for a member that was added.
    pub(crate) added: Option<Member>,
    pub(crate) members: Vec<Member>,
    pub(crate) encoded: Vec<u8>,
}

/// A downgrade that was validated, enabled or cancelled.
pub(crate) struct Downgraded {
    /// The name of the command, such as `enable`.
    pub(crate) name: &'static str,
    pub(crate) answer: DowngradeResponse,
}

/// Leadership that went from one member to another.
pub(crate) struct LeaderMoved {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) answer: MoveLeaderResponse,
}

/// Whether an endpoint serves.
#[derive(Clone, Debug)]
pub(crate) struct Health {
    pub(crate) endpoint: String,
    pub(crate) took: String,
    /// Empty if it does.
    pub(crate) error: String,
    /// Why no connection could be made.
    pub(crate) unreachable: Option<String>,
}

/// The status of an endpoint.
pub(crate) struct StatusOf(pub(crate) String, pub(crate) StatusResponse);

/// The hash of an endpoint's history.
pub(crate) struct HashOf(pub(crate) String, pub(crate) HashKvResponse);

/// `is_hex` makes ids texts.
fn member_json(member: &Member, is_hex: bool) -> String {
    let object = if is_hex {
        Object::new().always("ID", format!("\"{:x}\"", member.id))
    } else {
        Object::new().plain("ID", member.id)
    };
    let texts = |list: &[String]| list.iter().map(|url| json::text(url)).collect();
    object
        .text("name", &member.name)
        .list("peerURLs", texts(&member.peer_ur_ls))
        .list("clientURLs", texts(&member.client_ur_ls))
        .plain("isLearner", member.is_learner)
        .end()
}

fn members_json(
    header: Option<&ResponseHeader>,
    added: Option<&Member>,
    members: &[Member],
    is_hex: bool,
) -> String {
    let show = |member| member_json(member, is_hex);
    let added = added.map(show);
    let members = members.iter().map(show).collect::<Vec<_>>();
    if !is_hex {
        let object = Object::new().header(header).message("member", added);
        return object.list("members", members).end();
    }
    let header = header.cloned().unwrap_or_default();
    let header = Object::new()
        .always("cluster_id", format!("\"{:x}\"", header.cluster_id))
        .always("member_id", format!("\"{:x}\"", header.member_id))
        .plain("revision", header.revision)
        .plain("raft_term", header.raft_term);
    let object = Object::new().always("header", header.end());
    let object = object.message("member", added);
    object.always("members", json::list(&members)).end()
}

impl Printable for MemberChanged {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        let cluster = self.header.as_ref().map_or(0, |header| header.cluster_id);
        let (id, change) = (self.id, self.change);
        line!(out, "Member {id:>16x} {change} cluster {cluster:>16x}");
    }

    fn json(&self, printer: Printer) -> Option<String> {
        let (header, added) = (self.header.as_ref(), self.added.as_ref());
        Some(members_json(header, added, &self.members, printer.is_hex))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encoded.clone())
    }
}

fn member_row(member: &Member) -> Vec<String> {
    let state = if member.name.is_empty() {
        "unstarted"
    } else {
        "started"
    };
    vec![
        format!("{:x}", member.id),
        state.to_owned(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ]
}

impl Printable for MemberListResponse {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        for member in &self.members {
            line!(out, "{}", member_row(member).join(", "));
        }
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        printer.header(self.header.as_ref(), out);
        for member in &self.members {
            line!(out, "\"ID\" : {}", printer.id(member.id));
            line!(out, "\"Name\" : {}", quoted(&member.name));
            for url in &member.peer_ur_ls {
                line!(out, "\"PeerURL\" : {}", quoted(url));
            }
            for url in &member.client_ur_ls {
                line!(out, "\"ClientURL\" : {}", quoted(url));
            }
            line!(out, "\"IsLearner\" : {}\n", member.is_learner);
        }
        true
    }

    fn json(&self, printer: Printer) -> Option<String> {
        let header = self.header.as_ref();
        Some(members_json(header, None, &self.members, printer.is_hex))
    }

    fn table(&self) -> Option<String> {
        let headers = [
            "ID",
            "STATUS",
            "NAME",
            "PEER ADDRS",
            "CLIENT ADDRS",
            "IS LEARNER",
        ];
        let rows: Vec<_> = self.members.iter().map(member_row).collect();
        Some(table(&headers, &rows))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Printable for Downgraded {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        let (name, version) = (self.name, &self.answer.version);
        line!(out, "Downgrade {name} success, cluster version {version}");
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let answer = Object::new().header(self.answer.header.as_ref());
        Some(answer.text("version", &self.answer.version).end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.answer.encode_to_vec())
    }
}

impl Printable for LeaderMoved {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        let (from, to) = (self.from, self.to);
        line!(out, "Leadership transferred from {from:x} to {to:x}");
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        Some(Object::new().header(self.answer.header.as_ref()).end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.answer.encode_to_vec())
    }
}

impl Printable for Vec<Health> {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        for Health {
            endpoint,
            took,
            error,
            ..
        } in self
        {
            match error.as_str() {
                "" => line!(
                    out,
                    "{endpoint} is healthy: successfully committed proposal: took = {took}"
                ),
                error => {
                    // Both streams may end in one log, which keeps the order of the lines.
                    cli::output::write_bytes(&std::mem::take(&mut out.0));
                    eprintln!("{endpoint} is unhealthy: failed to commit proposal: {error}");
                }
            }
        }
    }

    fn fields(&self, _printer: Printer, out: &mut Out) -> bool {
        for health in self {
            line!(out, "\"Endpoint\" : {}", quoted(&health.endpoint));
            line!(out, "\"Health\" : {}", health.error.is_empty());
            line!(out, "\"Took\" : {}", health.took);
            line!(out, "\"Error\" : {}\n", health.error);
        }
        true
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let one = |health: &Health| {
            Object::new()
                .always("endpoint", json::text(&health.endpoint))
                .always("health", health.error.is_empty())
                .always("took", json::text(&health.took))
                .text("error", &health.error)
                .end()
        };
        Some(json::list(&self.iter().map(one).collect::<Vec<_>>()))
    }

    fn table(&self) -> Option<String> {
        let row = |health: &Health| {
            let is_healthy = health.error.is_empty().to_string();
            let (endpoint, took) = (health.endpoint.clone(), health.took.clone());
            vec![endpoint, is_healthy, took, health.error.clone()]
        };
        let rows: Vec<_> = self.iter().map(row).collect();
        Some(table(&["ENDPOINT", "HEALTH", "TOOK", "ERROR"], &rows))
    }
}

fn status_row(StatusOf(endpoint, status): &StatusOf) -> Vec<String> {
    let member = status.header.as_ref().map_or(0, |header| header.member_id);
    let size = |bytes: i64| human::size(u64::try_from(bytes).unwrap_or(0));
    let used = match status.db_size {
        0 => 0,
        all => status.db_size_in_use.saturating_mul(100) / all,
    };
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    vec![
        endpoint.clone(),
        format!("{member:x}"),
        status.version.clone(),
        status.storage_version.clone(),
        size(status.db_size),
        size(status.db_size_in_use),
        format!("{}%", 100 - used),
        size(status.db_size_quota),
        (status.leader == member).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

impl Printable for Vec<StatusOf> {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        for status in self {
            line!(out, "{}", status_row(status).join(", "));
        }
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        for StatusOf(endpoint, status) in self {
            let downgrade = status.downgrade_info.clone().unwrap_or_default();
            printer.header(status.header.as_ref(), out);
            line!(out, "\"Version\" : {}", quoted(&status.version));
            line!(
                out,
                "\"StorageVersion\" : {}",
                quoted(&status.storage_version)
            );
            line!(out, "\"DBSize\" : {}", status.db_size);
            line!(out, "\"DBSizeInUse\" : {}", status.db_size_in_use);
            line!(out, "\"DBSizeQuota\" : {}", status.db_size_quota);
            line!(out, "\"Leader\" : {}", status.leader);
            line!(out, "\"IsLearner\" : {}", status.is_learner);
            line!(out, "\"RaftIndex\" : {}", status.raft_index);
            line!(out, "\"RaftAppliedIndex\" : {}", status.raft_applied_index);
            line!(out, "\"Errors\" : [{}]", status.errors.join(" "));
            line!(out, "\"Endpoint\" : {}", quoted(endpoint));
            let target = quoted(&downgrade.target_version);
            line!(out, "\"DowngradeTargetVersion\" : {target}");
            line!(out, "\"DowngradeEnabled\" : {}\n", downgrade.enabled);
        }
        true
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let one = |StatusOf(endpoint, status): &StatusOf| {
            let downgrade = status.downgrade_info.as_ref().map(|info| {
                Object::new()
                    .plain("enabled", info.enabled)
                    .text("targetVersion", &info.target_version)
                    .end()
            });
            let errors = status.errors.iter().map(|error| json::text(error));
            let answer = Object::new()
                .header(status.header.as_ref())
                .text("version", &status.version)
                .plain("dbSize", status.db_size)
                .plain("leader", status.leader)
                .plain("raftIndex", status.raft_index)
                .plain("raftTerm", status.raft_term)
                .plain("raftAppliedIndex", status.raft_applied_index)
                .list("errors", errors.collect())
                .plain("dbSizeInUse", status.db_size_in_use)
                .plain("isLearner", status.is_learner)
                .text("storageVersion", &status.storage_version)
                .plain("dbSizeQuota", status.db_size_quota)
                .message("downgradeInfo", downgrade);
            Object::new()
                .always("Endpoint", json::text(endpoint))
                .always("Status", answer.end())
                .end()
        };
        Some(json::nullable(&self.iter().map(one).collect::<Vec<_>>()))
    }

    fn table(&self) -> Option<String> {
        let headers = [
            "ENDPOINT",
            "ID",
            "VERSION",
            "STORAGE VERSION",
            "DB SIZE",
            "IN USE",
            "PERCENTAGE NOT IN USE",
            "QUOTA",
            "IS LEADER",
            "IS LEARNER",
            "RAFT TERM",
            "RAFT INDEX",
            "RAFT APPLIED INDEX",
            "ERRORS",
            "DOWNGRADE TARGET VERSION",
            "DOWNGRADE ENABLED",
        ];
        let rows: Vec<_> = self.iter().map(status_row).collect();
        Some(table(&headers, &rows))
    }
}

impl Printable for Vec<HashOf> {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        for HashOf(endpoint, answer) in self {
            line!(out, "{endpoint}, {}, {}", answer.hash, answer.hash_revision);
        }
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        for HashOf(endpoint, answer) in self {
            printer.header(answer.header.as_ref(), out);
            line!(out, "\"Endpoint\" : {}", quoted(endpoint));
            line!(out, "\"Hash\" : {}", answer.hash);
            line!(out, "\"HashRevision\" : {}\n", answer.hash_revision);
        }
        true
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let one = |HashOf(endpoint, answer): &HashOf| {
            let answer = Object::new()
                .header(answer.header.as_ref())
                .plain("hash", answer.hash)
                .plain("compact_revision", answer.compact_revision)
                .plain("hash_revision", answer.hash_revision);
            Object::new()
                .always("Endpoint", json::text(endpoint))
                .always("HashKV", answer.end())
                .end()
        };
        Some(json::nullable(&self.iter().map(one).collect::<Vec<_>>()))
    }

    fn table(&self) -> Option<String> {
        let row = |HashOf(endpoint, answer): &HashOf| {
            let (hash, revision) = (answer.hash.to_string(), answer.hash_revision.to_string());
            vec![endpoint.clone(), hash, revision]
        };
        let rows: Vec<_> = self.iter().map(row).collect();
        Some(table(&["ENDPOINT", "HASH", "HASH REVISION"], &rows))
    }
}

impl Printable for AlarmResponse {
    fn simple(&self, _printer: Printer, out: &mut Out) {
        for alarm in &self.alarms {
            let kind = alarm.alarm().as_str_name();
            line!(out, "memberID:{} alarm:{kind}", alarm.member_id);
        }
    }

    fn fields(&self, printer: Printer, out: &mut Out) -> bool {
        printer.header(self.header.as_ref(), out);
        for alarm in &self.alarms {
            line!(out, "\"MemberID\" : {}", printer.id(alarm.member_id));
            line!(out, "\"AlarmType\" : {}\n", alarm.alarm().as_str_name());
        }
        true
    }

    fn json(&self, _printer: Printer) -> Option<String> {
        let one = |alarm: &AlarmMember| {
            Object::new()
                .plain("memberID", alarm.member_id)
                .plain("alarm", alarm.alarm)
                .end()
        };
        let object = Object::new().header(self.header.as_ref());
        let object = object.list("alarms", self.alarms.iter().map(one).collect());
        Some(object.end())
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}
