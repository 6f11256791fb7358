//! The cluster builder, and the steps that form a cluster in each bootstrap mode.

use super::disk::Disk;
use super::network::Network;
use super::{Bootstrap, Cluster, Parameters, ROOT_USER, TIMEOUT, admin};
use crate::certs::{Authority, CertSpec, Folder};
use crate::programs::{self, Program};
use crate::wait;
use crate::witness::Store;
use std::net::Ipv4Addr;

/// The release that [`Parameters::etcd_members`] run.
pub const ETCD: &str = "etcd-3.5.1";

/// The cluster to start.
pub struct Plan {
    /// Has the settings, but no members yet.
    cluster: Cluster,
    /// The program of each voter. If it is empty, the parameters choose them.
    programs: Vec<Program>,
}

impl Plan {
    /// A cluster with these features, on loopback ports.
    pub fn with(parameters: Parameters) -> Plan {
        Plan {
            cluster: Cluster::empty(parameters),
            programs: Vec::new(),
        }
    }

    /// A plain static cluster with one voter for each program.
    pub fn new(programs: &[Program]) -> Plan {
        let mut plan = Plan::with(Parameters::plain(programs.len()));
        plan.cluster.parameters.etcd_members =
            programs.iter().filter(|program| program.is_etcd()).count();
        plan.programs = programs.to_vec();
        plan
    }

    /// Further flags for every member. [`Bootstrap::Init`] needs the form `--name=value`.
    pub fn flags<S: Into<String>>(mut self, flags: impl IntoIterator<Item = S>) -> Plan {
        self.cluster.flags.extend(flags.into_iter().map(Into::into));
        self
    }

    /// A further flag that a member gets only while it runs Quorate.
    pub fn quorate_flag(mut self, flag: impl Into<String>) -> Plan {
        self.cluster.quorate_flags.push(flag.into());
        self
    }

    /// Further arguments of `quorate init`, separated by spaces.
    pub fn init_arguments(mut self, line: &str) -> Plan {
        self.cluster.init_arguments = line.into();
        self
    }

    /// Each member that runs Quorate serves DNS, at [`super::Member::dns_socket`].
    pub fn dns(mut self) -> Plan {
        self.cluster.serves_dns = true;
        self
    }

    /// Shortens the product's fixed waits to this percentage, from 1 to 100.
    pub fn wait_percent(self, percent: u8) -> Plan {
        assert!((1..=100).contains(&percent), "{percent}%");
        self.environment("QUORATE_TEST_WAIT_PERCENT", &percent.to_string())
    }

    /// An environment variable for every member and its tools.
    pub fn environment(mut self, name: &'static str, value: &str) -> Plan {
        self.cluster.environment.push((name, value.into()));
        self
    }

    /// Adds a witness in this store. The default store is another Quorate.
    pub fn witness_in(mut self, store: Store) -> Plan {
        self.cluster.parameters.witness = true;
        self.cluster.quorate_flags.extend(store.flags());
        self.cluster.store = Some(store);
        self
    }

    /// Every member in a namespace of this network.
    pub fn network(mut self, network: Network) -> Plan {
        self.cluster.network = Some(network);
        self
    }

    /// The kind of disk for every member's data.
    pub fn disk(mut self, disk: Disk) -> Plan {
        self.cluster.disk = disk;
        self
    }

    /// Starts the cluster, and waits until every member serves and every feature is enabled.
    pub fn start(self) -> Result<Cluster, String> {
        let mut cluster = self.prepare()?;
        cluster.form()?;
        Ok(cluster)
    }

    /// Allocates the voters and their files. The test can adjust them before [`Cluster::form`].
    pub fn prepare(self) -> Result<Cluster, String> {
        let mut cluster = self.cluster;
        let parameters = cluster.parameters;
        parameters.check()?;
        if parameters.tls {
            cluster.create_authority();
        }
        if parameters.users {
            // The default cost makes each login slow.
            cluster.flags.insert(0, "--bcrypt-cost=4".into());
        }
        if parameters.backups {
            cluster.backup_url = Some(format!("file://{}", cluster.files.text("backups")));
        }
        for index in 0..parameters.voters {
            let program = match self.programs.get(index) {
                Some(program) => program.clone(),
                None if index < parameters.etcd_members => programs::etcd(ETCD)?,
                None => programs::quorate()?,
            };
            let mut member = cluster.new_member(&program)?;
            if parameters.bootstrap == Bootstrap::Init && cluster.network.is_none() {
                // Distinct addresses show that each certificate covers its own member.
                member.host = Ipv4Addr::new(127, 0, 0, index as u8 + 1);
            }
            cluster.members.push(member);
        }
        Ok(cluster)
    }
}

impl Cluster {
    pub(super) fn empty(parameters: Parameters) -> Cluster {
        Cluster {
            members: Vec::new(),
            store: None,
            backup_url: None,
            files: Folder::default(),
            parameters,
            flags: Vec::new(),
            quorate_flags: Vec::new(),
            init_arguments: String::new(),
            environment: Vec::new(),
            serves_dns: false,
            authority: None,
            disk: Disk::Folder,
            network: None,
            next_number: 1,
        }
    }

    /// Starts the voters of [`Plan::prepare`], then adds the witness, the replicas and the users.
    pub fn form(&mut self) -> Result<(), String> {
        match self.parameters.bootstrap {
            Bootstrap::Static => self.start_voters("new")?,
            Bootstrap::Auto => {
                self.start_voters("auto")?;
                for member in self.present() {
                    wait::until(TIMEOUT, "the promotion", || {
                        self.get(member, "/readyz")
                            .is_ok_and(|reply| reply.status == 200)
                    });
                }
            }
            Bootstrap::Init => {
                self.set_up(0, &format!("init {}", self.init_arguments))?;
                for member in 1..self.members.len() {
                    self.join(member, 0)?;
                }
            }
        }
        if self.parameters.witness {
            let url = self.store.get_or_insert_with(Store::quorate).url();
            self.add_witness_at(&url);
        }
        for _ in 0..self.parameters.read_replicas {
            self.add_replica()?;
        }
        if self.parameters.users && self.parameters.bootstrap != Bootstrap::Init {
            self.create(&format!("user add {ROOT_USER}"));
            self.etcdctl(0, "user grant-role root root");
            self.etcdctl(0, "auth enable");
        }
        Ok(())
    }

    /// Runs `quorate join` on a member with a token from `through`, and waits until it is ready.
    pub fn join(&mut self, member: usize, through: usize) -> Result<(), String> {
        let mut line = format!("join {}", self[through].token());
        if self[member].is_replica {
            line += " --read-replica";
        }
        self.set_up(member, &line)
    }

    /// Adds a read replica through member 0, and waits until it serves.
    pub fn add_replica(&mut self) -> Result<usize, String> {
        let mut voters = self.present();
        voters.retain(|member| !self[*member].is_replica);
        let replica = self.add_unstarted();
        self[replica].program = programs::quorate()?;
        self[replica].is_replica = true;
        match self.parameters.bootstrap {
            Bootstrap::Init => self.join(replica, 0)?,
            Bootstrap::Auto => {
                let listed = self.cluster_of(&voters);
                self[replica].set_initial_cluster(&listed, "auto");
                self.start(replica)?;
            }
            Bootstrap::Static => {
                let url = self[replica].peer_url();
                self.create(&format!("member add replica --learner --peer-urls={url}"));
                // The replica may fetch the member list from any voter.
                for voter in voters {
                    self.etcdctl(voter, "get any");
                }
                let listed = self.initial_cluster();
                self[replica].set_initial_cluster(&listed, "existing");
                self.start(replica)?;
            }
        }
        self.wait_ready(replica)?;
        Ok(replica)
    }

    /// The options with which a member starts. `rejoin`, `recover` and `leave` take them too.
    pub fn options(&self, member: usize) -> Vec<String> {
        let one = &self[member];
        if one.is_managed() {
            return vec![format!("--dir={}", one.path("m").display())];
        }
        let mut flags = one.basic_flags();
        flags.extend(one.bootstrap_flags.clone());
        if self.parameters.tls {
            for side in ["", "peer-"] {
                flags.extend([
                    format!("--{side}cert-file={}", self.files.text("member.pem")),
                    format!("--{side}key-file={}", self.files.text("member-key.pem")),
                    format!("--{side}trusted-ca-file={}", self.files.text("ca.pem")),
                    format!("--{side}client-cert-auth"),
                ]);
            }
        }
        if one.is_replica {
            flags.push("--read-replica".into());
        }
        flags.extend(self.settings(member));
        flags
    }

    /// The options that do not depend on the bootstrap mode.
    fn settings(&self, member: usize) -> Vec<String> {
        let member = &self[member];
        let mut flags = self.flags.clone();
        if !member.runs_etcd() {
            flags.extend(self.quorate_flags.clone());
            if member.dns.is_some() {
                flags.push(format!("--listen-dns={}", member.dns_socket()));
            }
            if let Some(url) = &self.backup_url
                && member.uploads_backups
            {
                flags.push(format!("--backup-url={url}"));
            }
        }
        flags.extend(member.flags.clone());
        flags
    }

    fn start_voters(&mut self, state: &str) -> Result<(), String> {
        let voters = self.initial_cluster();
        for member in self.present() {
            self[member].set_initial_cluster(&voters, state);
            self.start(member)?;
        }
        for member in self.present() {
            self.wait_ready(member)?;
        }
        Ok(())
    }

    /// Runs `init` or `join` with the member's name and settings, and waits until it is ready.
    pub fn set_up(&mut self, member: usize, line: &str) -> Result<(), String> {
        let mut arguments = vec![format!("--name={}", self[member].name)];
        for flag in self.settings(member) {
            arguments.push(format!("--set={}", flag.trim_start_matches('-')));
        }
        self[member].set_command(line);
        self[member].setup_command.extend(arguments);
        self[member].respawn();
        self[member].outcome().map(drop)
    }

    /// Repeats an `etcdctl` command until it, or an earlier attempt, has created its object.
    fn create(&self, line: &str) {
        let attempt = || match self.try_etcdctl(0, line) {
            answer if answer.code == 0 || answer.err.contains("already exists") => Ok(()),
            answer => Err(answer),
        };
        admin::persist(TIMEOUT, attempt).expect(line);
    }

    /// Creates the CA of the members that have no managed certificates.
    fn create_authority(&mut self) {
        let authority = Authority::new("the CA");
        let mut hosts = Vec::from_iter(CertSpec::default().hosts.iter().map(ToString::to_string));
        if let Some(network) = &self.network {
            let voters = 0..self.parameters.voters;
            hosts.extend(voters.map(|host| network.address(host).to_string()));
        }
        let lasting = CertSpec {
            hosts: &Vec::from_iter(hosts.iter().map(String::as_str)),
            until: 365,
            ..CertSpec::default()
        };
        self.files.put("ca.pem", authority.pem());
        self.files.put_pair("member", &authority.issue(&lasting));
        self.authority = Some(authority);
        self.issue("root");
    }
}
