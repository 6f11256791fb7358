//! Opens a member's data, after repairing any corruption.

use std::sync::Arc;

use config::Config;
use member::peer::Ports;
use member::peer::client::PeerClient;
use member::peer::repair::fetch;
use member::threads::NO_SPACE_RETRY;
use replica::boot::{self, Booted};
use replica::repair::{self, Donors, Repair};
use storage::disk::Disk;
use storage::fault::{Fault, FaultKind};
use storage::outdated;

use super::{Control, StartError};

/// Everything needed to open the data.
pub(super) struct Opener<'a> {
    pub config: &'a Config,
    pub params: boot::Params,
    pub disk: Arc<dyn Disk>,
    pub peer_client: &'a PeerClient,
    pub ports: &'a Ports,
    pub control: &'a Control,
}

impl Opener<'_> {
    /// Opens the data. Makes the repairs that need no startup decision, and adds the repaired
    /// faults to `repaired`.
    pub(super) fn open(
        &self,
        repaired: &mut Vec<Fault>,
    ) -> Result<Result<Booted, Fault>, StartError> {
        let layout = &self.params.layout;
        let had_member = layout.has_member(&*self.disk).unwrap_or(false);
        let mut booted = self.boot_when_there_is_room(had_member)?;

        if booted.is_ok() && outdated::take(&*self.disk, &layout.store_dir()) {
            drop(booted);
            let text = "the store is missing a record that the other members have compacted";
            let corruption = Fault::new(FaultKind::Gap, text);
            if self.has_peers() && self.copy_store(&corruption)? {
                repaired.push(corruption);
            }
            booted = self.boot_when_there_is_room(had_member)?;
        }

        let corruption_of = |booted: &Result<Booted, Fault>| {
            booted
                .as_ref()
                .err()
                .filter(|fault| had_member && fault.is_corruption())
                .cloned()
        };
        if let Some(corruption) = corruption_of(&booted)
            && repair::repair_log(&self.disk, &self.params).unwrap_or(false)
        {
            repaired.push(corruption);
            booted = self.boot_when_there_is_room(had_member)?;
        }

        if corruption_of(&booted).is_some() {
            let rebuilt = repair::repair_segments(&self.disk, &self.params).unwrap_or_default();
            if !rebuilt.is_empty() {
                repaired.extend(rebuilt);
                booted = self.boot_when_there_is_room(had_member)?;
            }
        }

        Ok(booted)
    }

    /// Whether a copy of another member's store would repair this fault.
    pub(super) fn can_repair(&self, fault: &Fault) -> bool {
        fault.is_corruption()
            && self.params.layout.has_member(&*self.disk).unwrap_or(false)
            && self.has_peers()
    }

    fn has_peers(&self) -> bool {
        !self.donors().peer_urls.is_empty()
    }

    /// Boots, and retries while the disk is full. Startup rewrites the ends of its files, which
    /// needs free space on a copy-on-write file system.
    fn boot_when_there_is_room(&self, has_data: bool) -> Result<Result<Booted, Fault>, StartError> {
        let mut is_reported = false;
        loop {
            match boot::start(self.disk.clone(), self.params.clone()) {
                Err(fault) if has_data && fault.kind() == FaultKind::NoSpace => {
                    if !std::mem::replace(&mut is_reported, true) {
                        tracing::error!(error = %fault, "the disk is full: startup is waiting for free space");
                    }
                    std::thread::sleep(NO_SPACE_RETRY);
                    self.control.check()?;
                }
                booted => return Ok(booted),
            }
        }
    }

    /// Replaces the store with a copy from another member. Returns whether that succeeded.
    pub(super) fn copy_store(&self, corruption: &Fault) -> Result<bool, StartError> {
        let donors = self.donors();
        let me = self.params.identity;
        let lineage = donors.lineage;
        let client = self.peer_client.clone().of_lineage(move || lineage);

        tracing::error!(
            damage = corruption.finding(),
            "found a corrupt file; requesting a copy of the store from the other members"
        );
        let begin = || Repair::begin(self.disk.clone(), self.params.clone());
        let copy = fetch::copy_store(&client, me, &donors.peer_urls, begin);
        let copy = self
            .ports
            .serve_during(self.peer_client, me.cluster_id, copy);
        let copied = self.control.unless_stopped(self.ports.runtime(), copy)?;

        match &copied {
            Ok(url) => tracing::info!(from = url, "copied the store"),
            Err(why) => tracing::error!(error = why, "cannot replace the store with a copy"),
        }
        Ok(copied.is_ok())
    }

    /// Explains a failed repair if the member list was lost with the catalog.
    pub(super) fn log_lost_member_list(&self) {
        if self.donors().is_list_lost {
            tracing::error!(
                "the stored member list is lost; if the cluster has members that --initial-cluster \
                 lacks, add them there and restart, so that this member can copy their data"
            );
        }
    }

    /// The members to copy from. If the member list is lost, the registration and the options
    /// supply further ones.
    fn donors(&self) -> Donors {
        let mut donors = repair::donors(&*self.disk, &self.params);
        if donors.is_list_lost {
            donors.add(crate::registration::known_urls(self.config));
        }
        donors
    }
}
