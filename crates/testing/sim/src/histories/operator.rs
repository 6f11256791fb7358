//! The operator's commands.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use cluster::identity::{Ancestry, id_prefix};
use cluster::restore::{Kind, Origin, Request};
use cluster::startup::Markers;
use proto::raftpb::{ConfChange, ConfChangeType};
use state::membership::{self, ChangeContext, Member, Membership};
use state::{Importer, ReadView};
use storage::catalog::Catalog;
use storage::datadir::swap::Swap;
use storage::datadir::{DataDir, Permissions};
use storage::disk::Disk;
use storage::segments::SegmentsOptions;
use storage::wal::{Identity, Wal};

use super::{Checked, Site, Volume};
use crate::peer_port::{layout, url_of};

/// The result of `etcdctl snapshot save`.
pub(super) struct Snapshot {
    rows: Vec<(&'static str, Vec<u8>, Bytes)>,
    origin: Origin,
}

fn member_at(host: usize, id: u64) -> Member {
    Member {
        id,
        peer_urls: Some(vec![url_of(host)]),
        ..Member::default()
    }
}

/// The members that `--initial-cluster` describes. Their IDs repeat with the token.
pub(super) fn founders(hosts: &[usize], token: &str) -> Vec<Member> {
    let founder =
        |host: &usize| member_at(*host, membership::member_id(&[url_of(*host)], token, None));
    let mut members: Vec<Member> = hosts.iter().map(founder).collect();
    members.sort_by_key(|member| member.id);
    members
}

impl Site {
    /// Starts each host at some time within `spread_ms`.
    pub(super) fn start(&mut self, hosts: &[usize], spread_ms: u64) {
        for &host in hosts {
            self.hosts[host].start_at_ms = Some(self.now_ms + self.rng.below(spread_ms));
        }
    }

    pub(super) fn kill(&mut self, hosts: &[usize]) {
        self.in_flight
            .retain(|packet| !hosts.contains(&packet.from));
        for &host in hosts {
            self.hosts[host].start_at_ms = None;
            self.hosts[host].volume.disk.kill();
            self.hosts[host].process = None;
        }
    }

    pub(super) fn cut_power(&mut self, hosts: &[usize]) {
        self.kill(hosts);
        for &host in hosts {
            self.note(host, "power cut");
            self.hosts[host].boots += 1;
            let rng = &mut self.rng;
            self.hosts[host]
                .volume
                .disk
                .crash(&mut |options: usize| rng.below(options as u64) as usize);
        }
    }

    /// Stops the member, and returns its former volume.
    pub(super) fn mount(&mut self, host: usize, volume: Volume) -> Volume {
        self.kill(&[host]);
        self.note(host, "new volume");
        std::mem::replace(&mut self.hosts[host].volume, volume)
    }

    pub(super) fn wipe(&mut self, host: usize) -> Volume {
        let inode = self.rng.any();
        self.mount(
            host,
            Volume {
                inode,
                ..Volume::default()
            },
        )
    }

    pub(super) fn copy_of(&mut self, host: usize) -> Volume {
        let original = &self.hosts[host].volume;
        Volume {
            disk: original.disk.fork(),
            inode: self.rng.any(),
            lineage_id: original.lineage_id,
        }
    }

    pub(super) fn markers(&self, host: usize) -> Markers {
        Markers::inspect(&self.hosts[host].volume.disk, &layout())
    }

    fn view(&self, host: usize) -> &ReadView {
        &self.node(host).expect("it serves").view
    }

    pub(super) fn save_snapshot(&self, host: usize) -> Checked<Snapshot> {
        let view = self.view(host);
        let mut rows = Vec::new();
        view.rows(|bucket, key, value| {
            rows.push((bucket, key.to_vec(), Bytes::copy_from_slice(value)));
            ControlFlow::Continue(())
        })?;

        let origin = Origin {
            revision: view.revision(),
            member_ids: view.members().members.keys().copied().collect(),
            ..Origin::default()
        };
        Ok(Snapshot { rows, origin })
    }

    /// `etcdutl snapshot restore`, as a member of `cluster`. Returns the former volume.
    pub(super) fn restore(
        &mut self,
        host: usize,
        snapshot: &Snapshot,
        cluster: &[usize],
        token: &str,
    ) -> Checked<Volume> {
        let former = self.wipe(host);
        let request = Request {
            kind: Kind::Snapshot,
            members: founders(cluster, token),
            member_id: founders(&[host], token)[0].id,
            bump: None,
            nonce: 0,
        };

        let disk: Arc<dyn Disk> = Arc::new(self.hosts[host].volume.disk.clone());
        let mut dir = DataDir::acquire(disk.clone(), layout(), Permissions::Warn)?;
        let store = dir.begin_restore()?;
        let (catalog, _) = Catalog::open(disk.clone(), &store)?;
        let mut importer = Importer::new(
            state::Params::default(),
            disk,
            store,
            SegmentsOptions::default(),
        )?;
        for (bucket, key, value) in &snapshot.rows {
            importer.row(bucket, key, value.clone())?;
        }
        migrate::create_member(&mut dir, (importer, catalog), &snapshot.origin, &request)?;
        Ok(former)
    }

    /// `quorate recover` from the member's own data, and its start.
    pub(super) fn recover(&mut self, host: usize) -> Checked {
        self.kill(&[host]);
        let disk: Arc<dyn Disk> = Arc::new(self.hosts[host].volume.disk.clone());
        let Identity {
            cluster_id,
            member_id,
        } = Wal::identity_of(&*disk, &layout().wal_dir())?;
        let request = Request {
            kind: Kind::Recover,
            members: vec![member_at(host, member_id)],
            member_id,
            bump: None,
            nonce: self.rng.any(),
        };

        let swap = Swap::lock(disk.clone(), layout())?;
        swap.prepare(|old, new| {
            let (data, revision) =
                migrate::load_directory(&disk, old, &new.begin_restore()?, ReadView::revision)?;
            let origin = Origin {
                revision,
                id_prefix: id_prefix(1, cluster_id),
                cluster_ids: vec![cluster_id],
                ancestry: Ancestry::read(&*disk, &old.member_dir()),
                peer_urls: self.members.iter().copied().map(url_of).collect(),
                is_in_place: true,
                ..Origin::default()
            };
            migrate::create_member(new, data, &origin, &request)
        })?;
        swap.finish()?;

        self.hosts[host].volume.lineage_id = None;
        self.start(&[host], 0);
        Ok(())
    }

    /// Makes each of `hosts` a new member of the cluster at `through`.
    pub(super) fn rejoin(&mut self, hosts: &[usize], through: usize) -> Checked {
        // A new member needs responses from the others, so the lost ones go first.
        for &host in hosts {
            let listed = self.view(through).members().list();
            if let Some(old) = listed
                .iter()
                .find(|member| member.peer_urls() == [url_of(host)])
            {
                self.change_members(through, ConfChangeType::ConfChangeRemoveNode, host, old.id)?;
                self.kill(&[host]);
            }
        }

        for &host in hosts {
            self.wipe(host);
            self.expect_running(&[host]);
            let member_id = self.rng.any();
            self.change_members(through, ConfChangeType::ConfChangeAddNode, host, member_id)?;

            let cluster_id = self
                .node(through)
                .expect("it serves")
                .port
                .identity
                .cluster_id;
            self.hosts[host].admission = Some((
                Identity {
                    cluster_id,
                    member_id,
                },
                self.view(through).members().list(),
            ));
            self.start(&[host], 0);
            self.until_serving(&[through, host], "a member cannot rejoin")?;
            self.hosts[host].admission = None;
        }
        Ok(())
    }

    /// Repeats the change until the member at `through` has applied it.
    pub(super) fn change_members(
        &mut self,
        through: usize,
        kind: ConfChangeType,
        host: usize,
        id: u64,
    ) -> Checked {
        let context = ChangeContext {
            member: member_at(host, id),
            is_promote: false,
        };
        let change = ConfChange {
            r#type: Some(kind as i32),
            node_id: Some(id),
            context: Some(context.to_json().into()),
            id: None,
        };
        let is_listed = |known: &Membership| {
            known
                .get(id)
                .is_some_and(|member| member.peer_urls() == [url_of(host)])
        };

        for _ in 0..60 {
            self.node_mut(through)
                .expect("it serves")
                .change_members(change.clone());
            self.pass(500, 500)?;
            if is_listed(self.view(through).members())
                != (kind == ConfChangeType::ConfChangeRemoveNode)
            {
                return Ok(());
            }
        }
        Err(format!("{kind:?} does not commit"))
    }
}
