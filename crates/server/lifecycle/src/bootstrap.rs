//! Determines a member's identity at its start: from its data, as a founder, or as an added member.
//!
//! ```text
//!   directory `member` exists? --yes------> ids from the log in it
//!         | no
//!   --initial-cluster-state=new ----------> ids computed from peer URLs and token
//!   --initial-cluster-state=existing -----> ids listed by the other members, matched by peer URLs
//! ```
//!
//! Nothing is written here, so that a mistake leaves no directory behind. Error texts are etcd's,
//! because people search for them. Where etcd's text does not say what to do next, ours adds it.
//! Source: upstream `server/etcdserver/bootstrap.go`, `cluster_util.go`,
//! `api/membership/cluster.go` (`ValidateClusterAndAssignIDs`).

mod confirmation;
mod discover;

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::startup::{PriorMembership, may_confirm_as_new, prior_membership};
use cluster::{RemoteCluster, Survey};
use config::Config;
use member::cluster::addresses;
use member::cluster::survey::own_status;
use member::peer::client::survey::{Query, urls_of};
use member::peer::client::{PeerClient, Versions};
use replica::Input;
use state::membership::{self, Member, id_to_hex};
use state::version::Version;
use storage::datadir::Layout;
use storage::disk::Disk;
use storage::wal::{Identity, Wal};
use transport::url::Url;

use confirmation::Confirmation;

/// Time limit per peer URL for the member list of the cluster to join. Source: upstream
/// `GetClusterFromRemotePeers`.
const TIMEOUT_EXISTING: Duration = Duration::from_secs(10);
/// Time limit per peer URL when a joining or running member asks whether it has started before.
const TIMEOUT_PAST: Duration = Duration::from_secs(2);
/// Time for the names in `--initial-cluster` to appear in DNS. Source: upstream
/// `ValidateClusterAndAssignIDs`.
const RESOLVE: Duration = Duration::from_secs(30);
/// Oldest cluster version that this member can join. Source: upstream `MinClusterVersion`.
const CLUSTER_VERSION_MIN: Version = Version::new(3, 0, 0);
/// Oldest version with learners. An older member panics when it applies the entry that adds one,
/// and again at each restart.
const SERVER_VERSION_MIN: Version = Version::new(3, 4, 0);

/// The identity of a starting member, and its view of the cluster.
#[derive(Debug)]
pub(crate) struct Bootstrapped {
    pub identity: Identity,
    /// All founders of a new cluster, including this member. Otherwise empty.
    pub founders: Vec<Member>,
    /// Members of the cluster that this one joins, as one of them listed them. Otherwise empty.
    pub remotes: Vec<Member>,
}

/// The reason why a member cannot start.
#[derive(Debug)]
pub(crate) enum BootstrapError {
    /// The reason, for the log.
    Failed(String),
    /// The cluster behind a discovery URL has all its members. This one becomes a proxy instead.
    ClusterFull(String),
}

impl From<String> for BootstrapError {
    fn from(why: String) -> Self {
        BootstrapError::Failed(why)
    }
}

/// Determines the identity of this member.
///
/// # Errors
/// The configuration is wrong, or contradicts the data directory or the other members.
pub(crate) async fn begin(
    config: &Config,
    disk: &dyn Disk,
    peer_client: &PeerClient,
) -> Result<Bootstrapped, BootstrapError> {
    let layout = Layout::new(&config.data_dir, config.wal_dir.clone());
    // If the directory can't be read, opening it will fail for the same reason, and report it.
    if layout.has_member(disk).unwrap_or(true) {
        return Ok(returning(config, disk, &layout));
    }

    // Discovery may supply the members instead of --initial-cluster.
    let config = &*discover::complete(config).await?;
    let mistakes = config.check_bootstrap(&resolve);
    if !mistakes.is_empty() {
        return Err(mistakes.join("\n").into());
    }

    let beginning = if config.bootstrap.existing {
        joining(config, peer_client).await
    } else {
        founding(config)
    };
    Ok(beginning?)
}

/// Bootstraps a member that has data. Its log determines the identity, whatever the flags say: a
/// restored directory has a cluster id of its own, and addresses change. Source: upstream
/// `bootstrapClusterWithWAL`.
fn returning(config: &Config, disk: &dyn Disk, layout: &Layout) -> Bootstrapped {
    let identity = match Wal::identity_of(disk, &layout.wal_dir()) {
        Ok(stored) => {
            log_difference(config, stored);
            stored
        }
        // Opening the log will fail for the same reason, and report it.
        Err(_) => Identity {
            cluster_id: 0,
            member_id: 0,
        },
    };
    Bootstrapped {
        identity,
        founders: Vec::new(),
        remotes: Vec::new(),
    }
}

/// Fetches the member list for an added member that stopped before it received an entry, and whose
/// data therefore lists no other members.
///
/// # Errors
/// No member in the configuration responds, as at the first start.
pub(crate) async fn cluster_to_join(
    config: &Config,
    peer_client: &PeerClient,
) -> Result<Vec<Member>, BootstrapError> {
    let config = &*discover::complete(config).await?;
    Ok(running_cluster(config, peer_client).await?.members)
}

/// The running cluster that `--initial-cluster` names.
async fn running_cluster(
    config: &Config,
    peer_client: &PeerClient,
) -> Result<RemoteCluster, String> {
    let cluster = cluster_of(peer_client, &remote_urls(config)).await;
    cluster.map_err(|why| format!("cannot fetch cluster info from peer urls: {why}"))
}

/// Warns if the flags describe another cluster than the data, because a wrong directory is a common
/// mistake. Flags that founded several members are not compared: members are added and removed, and
/// the flags of the others stay as they were.
fn log_difference(config: &Config, stored: Identity) {
    let bootstrap = &config.bootstrap;
    let derives_ids = !bootstrap.existing && !bootstrap.auto.is_enabled;
    if !config.names_cluster() || !derives_ids || bootstrap.initial_cluster.len() > 1 {
        return;
    }

    let named = founders(config).and_then(|founders| identity_of(config, &founders));
    if named == Ok(stored) {
        return;
    }

    let members = bootstrap.initial_cluster.iter();
    let urls = members.flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
    let urls: Vec<String> = urls.collect();
    tracing::warn!(
        "data-dir" = %config.data_dir.display(),
        "local-member-id" = id_to_hex(stored.member_id),
        "cluster-id" = id_to_hex(stored.cluster_id),
        name = config.name,
        "initial-cluster" = urls.join(","),
        "initial-cluster-token" = bootstrap.token,
        "the data directory was not bootstrapped with this name, --initial-cluster and --initial-cluster-token; ignoring them \
         and starting the stored member. This is expected after a restore or an address change; otherwise check --data-dir"
    );
}

/// Bootstraps a member of a new cluster.
fn founding(config: &Config) -> Result<Bootstrapped, String> {
    if config.raft.read_replica {
        let why = "--read-replica cannot bootstrap a cluster. Run `etcdctl member add NAME \
            --learner --peer-urls=URL`, and start the replica with the printed variables";
        return Err(why.to_owned());
    }
    let founders = founders(config)?;
    let identity = identity_of(config, &founders)?;
    Ok(Bootstrapped {
        identity,
        founders,
        remotes: Vec::new(),
    })
}

/// Bootstraps a member that was added to a running cluster.
async fn joining(config: &Config, peer_client: &PeerClient) -> Result<Bootstrapped, String> {
    let cluster = running_cluster(config, peer_client).await?;

    // In etcd's order: by the ids that these members would have as founders. It decides which
    // resolver error is reported.
    let founders = founders(config)?;
    let local: Vec<_> = founders
        .iter()
        .filter_map(|founder| {
            config
                .bootstrap
                .initial_cluster
                .get_key_value(&founder.name)
        })
        .collect();

    // `quorate join` has written the list, and other members may have come or gone since.
    let is_own =
        |listed: &&Member| config.managed_dir.is_some() && addresses::is_advertised(config, listed);
    let own = cluster.members.iter().find(is_own).map(|own| Ok(own.id));
    let member_id = own
        .unwrap_or_else(|| assign_ids(&cluster.members, &local, &config.name, &resolve))
        .map_err(|why| {
            format!(
                "error validating peerURLs {}: {why}",
                show_cluster(&cluster)
            )
        })?;

    if !is_version_compatible(
        &cluster.members,
        member_id,
        peer_client,
        config.raft.request_timeout(),
    )
    .await
    {
        return Err("incompatible with current running cluster".to_owned());
    }

    let learners = cluster.members.iter().filter(|m| m.is_learner).count();
    // A Quorate member has checked the limit in the log entry, which allows for read replicas.
    let is_checked = cluster.log.is_some();
    if !is_checked && i64::try_from(learners).unwrap_or(i64::MAX) > config.raft.learners_max {
        return Err("membership: too many learner members in cluster".to_owned());
    }
    let identity = Identity {
        cluster_id: cluster.id,
        member_id,
    };
    Ok(Bootstrapped {
        identity,
        founders: Vec::new(),
        remotes: cluster.members,
    })
}

/// Bootstraps a member that `cluster` lists, if enough members confirm that it never started.
pub(crate) async fn as_added(
    config: &Config,
    peer_client: &PeerClient,
    cluster: &RemoteCluster,
) -> Option<Bootstrapped> {
    let members = &cluster.members;
    let mut unstarted = members
        .iter()
        .filter(|member| member.client_urls.is_empty());
    let own = unstarted.find(|member| addresses::is_advertised(config, member))?;
    let identity = Identity {
        cluster_id: cluster.id,
        member_id: own.id,
    };

    let survey = survey_others(peer_client, own.id, members).await;
    let may_join = prior_membership(identity, members, &survey) == PriorMembership::Nothing
        && is_version_compatible(members, own.id, peer_client, TIMEOUT_PAST).await;
    may_join.then(|| Bootstrapped {
        identity,
        founders: Vec::new(),
        remotes: members.clone(),
    })
}

async fn survey_others(peer_client: &PeerClient, me: u64, members: &[Member]) -> Survey {
    let others = members.iter().filter(|member| member.id != me);
    peer_client
        .survey(urls_of(others), Query::within(TIMEOUT_PAST))
        .await
}

/// Asks the other members whether this one has started before, whenever the replica requests it.
/// Asks `remotes` until a membership is applied, and runs for the life of the member.
pub(crate) async fn answer_prior_membership(member: Arc<member::Member>, remotes: Vec<Member>) {
    let identity = member.identity();
    let confirmation = Confirmation::new(&member.settings().member_dir);
    loop {
        member.until_prior_membership_wanted().await;
        let applied = member.view.load().members().list();
        let members = if applied.is_empty() {
            &remotes
        } else {
            &applied
        };

        // A member that has missed a restore lists this one as started in the old lineage.
        let survey = survey_others(&member.peer_client, member.member_id, members).await;
        let survey = survey.within_lineage(&own_status(&member).process());
        let may_confirm = may_confirm_as_new(identity, members, &survey);
        let is_confirmed = may_confirm && confirmation.take();
        member.set_confirmation_file((may_confirm && !is_confirmed).then(|| confirmation.file()));

        let past = if is_confirmed {
            PriorMembership::Nothing
        } else {
            prior_membership(identity, members, &survey)
        };
        member.report(Input::PriorMembership(past));
    }
}

/// Members of a new cluster. Each one publishes its name itself, later.
fn founders(config: &Config) -> Result<Vec<Member>, String> {
    let token = &config.bootstrap.token;
    let member = |(name, urls): (&String, &Vec<Url>)| {
        let urls: Vec<String> = urls.iter().map(ToString::to_string).collect();
        Member {
            id: membership::member_id(&urls, token, None),
            name: name.clone(),
            peer_urls: Some(urls),
            ..Member::default()
        }
    };
    let mut founders: Vec<_> = config
        .bootstrap
        .initial_cluster
        .iter()
        .map(member)
        .collect();
    founders.sort_by_key(|member| member.id);

    match founders.windows(2).find(|pair| pair[0].id == pair[1].id) {
        None => Ok(founders),
        Some(pair) => Err(format!(
            "member exists with identical ID {}",
            show(&pair[1])
        )),
    }
}

/// Ids of this member and its cluster. The name selects the member among the founders.
fn identity_of(config: &Config, founders: &[Member]) -> Result<Identity, String> {
    let own = founders
        .iter()
        .find(|member| member.name == config.name)
        .ok_or_else(|| {
            format!(
                "couldn't find local name \"{}\" in the initial cluster configuration",
                config.name
            )
        })?;
    let ids: Vec<u64> = founders.iter().map(|member| member.id).collect();
    Ok(Identity {
        cluster_id: membership::cluster_id(&ids),
        member_id: own.id,
    })
}

/// Peer URLs of all other members, sorted.
fn remote_urls(config: &Config) -> Vec<String> {
    let others = config
        .bootstrap
        .initial_cluster
        .iter()
        .filter(|(name, _)| **name != config.name);
    let mut urls: Vec<_> = others
        .flat_map(|(_, urls)| urls.iter().map(Url::to_string))
        .collect();
    urls.sort();
    urls
}

/// The cluster, as the first member that answers describes it.
async fn cluster_of(peer_client: &PeerClient, urls: &[String]) -> Result<RemoteCluster, String> {
    for url in urls {
        match peer_client
            .status(url, Query::within(TIMEOUT_EXISTING))
            .await
            .member()
        {
            Ok(cluster) if cluster.members.is_empty() => {
                let why = "failed to get raft cluster member(s) from the given URLs";
                return Err(why.to_owned());
            }
            Ok(cluster) => return Ok(cluster.clone()),
            Err(why) => {
                let address = format!("{url}/members");
                tracing::warn!(address, error = %why, "failed to get cluster response");
            }
        }
    }
    Err("could not retrieve cluster information from the given URLs".to_owned())
}

/// Matches the members of the running cluster with `--initial-cluster` by their peer URLs. Returns
/// the id of the one called `name` there.
fn assign_ids(
    existing: &[Member],
    local: &[(&String, &Vec<Url>)],
    name: &str,
    resolve: &dyn Fn(&str) -> Option<String>,
) -> Result<u64, String> {
    if existing.len() != local.len() {
        return Err("member count is unequal".to_owned());
    }

    let mut own = None;
    for member in existing {
        // Go prints this for a nil error.
        let mut last = "%!w(<nil>)".to_owned();
        let found = local.iter().find(|(_, urls)| {
            let compared = parse_all(member.peer_urls())
                .and_then(|existing| config::same_urls(&existing, urls, resolve));
            compared.map_err(|why| last = why).is_ok()
        });
        match found {
            Some((found, _)) if *found == name => own = Some(member.id),
            Some(_) => {}
            None => {
                return Err(format!(
                    "PeerURLs: no match found for existing member ({}, [{}]), last resolver error ({last})",
                    id_to_hex(member.id),
                    member.peer_urls().join(" "),
                ));
            }
        }
    }

    // Every member was matched, and the counts are equal. So `own` is missing only if two members
    // have the same URLs.
    own.ok_or_else(|| format!("no member of the cluster has the peer URLs of {name}"))
}

fn parse_all(urls: &[String]) -> Result<Vec<Url>, String> {
    urls.iter()
        .map(|url| Url::parse(url).map_err(|_| format!("failed to parse string to URL: \"{url}\"")))
        .collect()
}

/// Whether this member can run with the cluster's version: at least one other member must report a
/// compatible version, and none an incompatible one. Some may be down.
async fn is_version_compatible(
    members: &[Member],
    own: u64,
    peer_client: &PeerClient,
    timeout: Duration,
) -> bool {
    let others: Vec<_> = members.iter().filter(|member| member.id != own).collect();
    let mut reported = Vec::new();
    for member in &others {
        match peer_client.version(member.peer_urls(), timeout).await {
            Ok(versions) => reported.push((member.id, versions)),
            Err(why) => {
                let id = id_to_hex(member.id);
                tracing::warn!("remote-member-id" = id, error = %why, "failed to get version");
            }
        }
    }

    let mut is_downgrading = false;
    for member in &others {
        if let Ok(enabled) = peer_client
            .downgrade_enabled(member.peer_urls(), timeout)
            .await
        {
            is_downgrading = enabled;
            break;
        }
    }

    are_versions_compatible(&reported, is_downgrading)
}

/// Whether a server's version is that of etcd 3.2 or 3.3. Quorate advertises the version of its
/// cluster, whose third number is 0.
fn is_old_etcd(server: &str) -> bool {
    Version::parse(server).is_some_and(|server| server < SERVER_VERSION_MIN && server.patch != 0)
}

/// Finds a running etcd member that must be stopped before this member takes over its own data, and
/// returns it with its version. In a cluster of version 3.2 or 3.3, every etcd member must be.
pub async fn old_etcd_among(
    others: &[Member],
    peer_client: &PeerClient,
) -> Option<(Member, String)> {
    let asked = others.iter().map(async |other| {
        let versions = peer_client.version(other.peer_urls(), TIMEOUT_PAST).await;
        let Versions { server, cluster } = versions.ok()?;
        let is_old = |text: &str| Version::parse(text).is_some_and(|v| v < SERVER_VERSION_MIN);
        let is_etcd = Version::parse(&server).is_some_and(|version| version.patch != 0)
            && server != config::VERSION_ETCD;
        (is_old_etcd(&server) || is_etcd && is_old(&cluster)).then(|| (other.clone(), server))
    });
    let answers = futures_util::future::join_all(asked).await;
    answers.into_iter().flatten().next()
}

fn are_versions_compatible(reported: &[(u64, Versions)], is_downgrading: bool) -> bool {
    let own = Version::parse(config::VERSION_ETCD)
        .expect("our own version is one")
        .minor_only();
    let (lowest, highest) = if is_downgrading {
        // The version that the cluster is being downgraded to must be ours.
        let above = Version::new(own.major, own.minor + 1, 0);
        (above, above)
    } else {
        (CLUSTER_VERSION_MIN, own)
    };

    let mut has_compatible = false;
    for (id, versions) in reported {
        let id = id_to_hex(*id);
        if is_old_etcd(&versions.server) {
            tracing::warn!(
                "remote-member-id" = id,
                "remote-member-server-version" = versions.server,
                "this member would crash the remote member, which is older than {SERVER_VERSION_MIN}: \
                 stop all etcd members, and start Quorate on their data directories"
            );
            return false;
        }
        let Some(version) = Version::parse(&versions.cluster) else {
            tracing::warn!(
                "remote-member-id" = id,
                "remote-member-cluster-version" = versions.cluster,
                "failed to parse cluster version of remote member"
            );
            continue;
        };
        if version < lowest || version > highest {
            let how = if version < lowest { "low" } else { "high" };
            tracing::warn!(
                "remote-member-id" = id,
                "remote-member-cluster-version" = %version,
                "cluster version of remote member is not compatible; too {how}"
            );
            return false;
        }
        has_compatible = true;
    }
    has_compatible
}

/// Resolves an address. Retries for up to [`RESOLVE`], because the names of members that start
/// together appear in DNS one after the other.
fn resolve(host_port: &str) -> Option<String> {
    let begun = Instant::now();
    loop {
        let found = config::resolve(host_port);
        if found.is_some() || begun.elapsed() > RESOLVE {
            return found;
        }
        tracing::warn!(host = host_port, "failed to resolve URL Host");
        std::thread::sleep(Duration::from_secs(1));
    }
}

/// Formats the cluster as Go does, so that operators can compare the line with etcd's.
fn show_cluster(cluster: &RemoteCluster) -> String {
    let members: Vec<_> = cluster.members.iter().map(show).collect();
    format!(
        "{{ClusterID:{} Members:[{}] RemovedMemberIDs:[]}}",
        id_to_hex(cluster.id),
        members.join(" ")
    )
}

fn show(member: &Member) -> String {
    format!(
        "&{{ID:{} RaftAttributes:{{PeerURLs:[{}] IsLearner:{}}} Attributes:{{Name:{} ClientURLs:[{}]}}}}",
        id_to_hex(member.id),
        member.peer_urls().join(" "),
        member.is_learner,
        member.name,
        member.client_urls.join(" ")
    )
}

#[cfg(test)]
mod tests {
    use storage::datadir::{DataDir, Permissions};
    use storage::wal;

    use super::*;

    fn config(arguments: &[&str]) -> Config {
        let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
        let env = config::Env {
            program: "etcd".to_owned(),
            env: Vec::new(),
            read_file: &|_| Err(std::io::ErrorKind::NotFound.into()),
            default_host: &|| None,
        };
        match config::read(&arguments, &env) {
            config::Outcome::Run(config, _) => *config,
            config::Outcome::Exit(exit) => panic!("{exit:?}"),
        }
    }

    #[test]
    fn the_data_directory_decides_whatever_the_flags_say() {
        let stored = Identity {
            cluster_id: 7,
            member_id: 9,
        };
        let disk = storage::disk::MemDisk::new();
        let layout = Layout::new("m1.etcd", None);
        let options = wal::Options::with_segment_bytes(256 << 10, 4 << 10);
        DataDir::acquire(Arc::new(disk.clone()), layout.clone(), Permissions::Warn)
            .and_then(|mut dir| dir.create(stored, options, |_, _| Ok(())))
            .expect("a member");
        // The flags of kubeadm, and flags that name a cluster without this member.
        for cluster in ["m1=http://10.0.0.1:2380", "m3=http://10.0.0.3:2380"] {
            let config = config(&["--name", "m1", "--initial-cluster", cluster]);
            assert_eq!(
                returning(&config, &disk, &layout).identity,
                stored,
                "{cluster}"
            );
        }
    }

    /// Ids from the output of two machines in a well-known walkthrough.
    #[test]
    fn founders_have_the_ids_that_etcd_gives_them() {
        let cluster = "etcd1=http://192.168.126.135:2380,etcd2=http://192.168.126.136:2380";
        let config = config(&["--name", "etcd1", "--initial-cluster", cluster]);
        let founders = founders(&config).expect("two members");
        let ids: Vec<_> = founders.iter().map(|m| (m.name.as_str(), m.id)).collect();
        assert_eq!(
            ids,
            [
                ("etcd2", 0x168a_e043_a1f5_2da5),
                ("etcd1", 0xe3bf_8bca_a9f9_60b4)
            ]
        );
        let identity = identity_of(&config, &founders).expect("a name");
        assert_eq!(identity.member_id, 0xe3bf_8bca_a9f9_60b4);
        assert_eq!(identity.cluster_id, 0xebb4_4d8d_1f09_e651);
    }

    fn existing(id: u64, urls: &[&str]) -> Member {
        Member {
            id,
            peer_urls: Some(urls.iter().map(ToString::to_string).collect()),
            ..Member::default()
        }
    }

    /// The id that member `name` finds for itself when the cluster consists of `members`.
    fn join(members: &[Member], name: &str, cluster: &str) -> Result<u64, String> {
        let config = config(&["--name", name, "--initial-cluster", cluster]);
        let local: Vec<_> = config.bootstrap.initial_cluster.iter().collect();
        let resolve = |host: &str| match host {
            "b.example:1" => Some("10.0.0.2:1".to_owned()),
            known if known.starts_with("10.") => Some(known.to_owned()),
            _ => None,
        };
        assign_ids(members, &local, name, &resolve)
    }

    #[test]
    fn whoever_joins_is_found_by_its_urls_also_through_dns() {
        let members = [
            existing(7, &["http://10.0.0.1:1"]),
            existing(9, &["http://10.0.0.2:1"]),
        ];
        let cluster = "a=http://10.0.0.1:1,b=http://b.example:1";
        assert_eq!(join(&members, "b", cluster), Ok(9));
        assert_eq!(join(&members, "a", cluster), Ok(7));
    }

    #[test]
    fn a_cluster_that_is_not_the_one_described_is_refused_in_etcds_words() {
        let members = [
            existing(7, &["http://10.0.0.1:1"]),
            existing(9, &["http://10.0.0.2:1"]),
        ];
        assert_eq!(
            join(&members, "a", "a=http://10.0.0.1:1"),
            Err("member count is unequal".to_owned())
        );
        assert_eq!(
            join(&members, "b", "a=http://10.0.0.1:1,b=http://10.0.0.3:1"),
            Err(
                "PeerURLs: no match found for existing member (9, [http://10.0.0.2:1]), last resolver error (resolved urls: \
                 \"http://10.0.0.2:1\" != \"http://10.0.0.3:1\")"
                    .to_owned()
            )
        );
    }

    #[test]
    fn one_good_version_is_enough_and_one_bad_too_many() {
        let reported = |clusters: &[&str]| -> Vec<(u64, Versions)> {
            let versions = |cluster: &&str| Versions {
                server: "3.5.1".to_owned(),
                cluster: cluster.to_string(),
            };
            (1..).zip(clusters.iter().map(versions)).collect()
        };
        assert!(are_versions_compatible(&reported(&["3.5.0"]), false));
        assert!(are_versions_compatible(
            &reported(&["3.7.0", "not_decided"]),
            false
        ));
        for bad in [
            &[][..],
            &["not_decided"],
            &["3.5.0", "3.8.0"],
            &["2.3.0", "3.5.0"],
        ] {
            assert!(!are_versions_compatible(&reported(bad), false), "{bad:?}");
        }
        assert!(!are_versions_compatible(&reported(&["3.7.0"]), true));
        assert!(are_versions_compatible(&reported(&["3.8.0"]), true));
        // A new cluster has version 3.0.0 at first, however old its members are.
        let mut old = reported(&["3.0.0"]);
        for (server, may_join) in [("3.4.23", true), ("3.3.27", false)] {
            old[0].1.server = server.to_owned();
            assert_eq!(are_versions_compatible(&old, false), may_join, "{server}");
        }
    }

    #[test]
    fn a_cluster_is_shown_as_go_shows_it() {
        let mut member = existing(0xab, &["http://a:1", "http://b:1"]);
        member.name = "n".to_owned();
        let cluster = RemoteCluster {
            id: 0x10,
            members: vec![member],
            log: None,
            ..RemoteCluster::default()
        };
        assert_eq!(
            show_cluster(&cluster),
            "{ClusterID:10 Members:[&{ID:ab RaftAttributes:{PeerURLs:[http://a:1 http://b:1] IsLearner:false} \
             Attributes:{Name:n ClientURLs:[]}}] RemovedMemberIDs:[]}"
        );
    }
}
