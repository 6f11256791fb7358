//! What the operator does, and what must follow. Each episode begins and ends with a healthy cluster,
//! whose IDs and marker files are left from the episodes before.

use cluster::state::Reason::{self, BesideRestore, DataLost, Moved, Removed, Replaced};
use proto::raftpb::ConfChangeType;

use super::{Checked, Site};

/// Takes the hosts of the cluster, in random order.
type Episode = fn(&mut Site, &[usize]) -> Checked;

const EPISODES: [(&str, Episode); 11] = [
    ("members wiped", Site::wipe_some),
    ("all wiped in turn", Site::wipe_in_turn),
    ("founding beside a leftover", Site::found_beside_leftover),
    ("one member restored by mistake", Site::restore_by_mistake),
    ("last member restored", Site::restore_last_member),
    ("majority restored", Site::restore_majority),
    ("restore undone", Site::undo_restore),
    ("recovery", Site::replace_by_recovery),
    ("force flag", Site::set_force_flag),
    ("copy started", Site::start_copy),
    ("member moved", Site::move_member),
];

impl Site {
    pub(super) fn play(&mut self, duration_ms: u64) -> Checked {
        let all = self.members.clone();
        self.start(&all, 3_000);
        self.until_serving(&all, "no cluster forms")?;

        while self.now_ms < duration_ms {
            // Decision 0010 excludes a loss of data just after a member's first start.
            self.pass(2_000, 4_000)?;
            self.until(
                "a member does not publish its start",
                Site::have_all_published,
            )?;
            let all = self.shuffled();
            let (name, episode) = *self.rng.pick(&EPISODES);
            self.count(all[0], name);
            episode(self, &all).map_err(|why| format!("{name}: {why}"))?;

            let all = self.members.clone();
            self.until_serving(&all, &format!("{name}: the cluster does not return"))?;
            self.expect_running(&Vec::from_iter(0..self.hosts.len()));
        }
        Ok(())
    }

    /// A real member serves no client before that, but these accept writes at once.
    fn have_all_published(&self) -> bool {
        let mut nodes = self.members.iter().filter_map(|host| self.node(*host));
        nodes.all(|node| node.peers().all(|peer| !peer.client_urls.is_empty()))
    }

    fn shuffled(&mut self) -> Vec<usize> {
        let mut hosts = self.members.clone();
        hosts.sort_by_cached_key(|_| self.rng.any());
        hosts
    }

    fn spare(&self) -> usize {
        (0..self.hosts.len())
            .find(|host| !self.members.contains(host))
            .expect("there is one")
    }

    fn expect(
        &mut self,
        hosts: &[usize],
        may_stop: &'static [Reason],
        if_it_runs: Option<&'static str>,
    ) {
        for &host in hosts {
            self.hosts[host].may_stop = may_stop;
            self.hosts[host].if_it_runs = if_it_runs;
        }
    }

    pub(super) fn expect_running(&mut self, hosts: &[usize]) {
        self.expect(hosts, &[], None);
    }

    fn power_failure(&mut self, hosts: &[usize]) {
        self.cut_power(hosts);
        let spread_ms = *self.rng.pick(&[200, 2_000, 15_000]);
        self.start(hosts, spread_ms);
    }

    /// Turns the hosts off, or lets them run behind a partition.
    fn lose(&mut self, hosts: &[usize]) {
        if self.rng.chance(500) {
            return self.cut_power(hosts);
        }
        for &host in hosts {
            self.note(host, "isolated");
            self.hosts[host].is_isolated = true;
        }
    }

    fn bring_back(&mut self, hosts: &[usize]) {
        for &host in hosts {
            self.note(host, "returns");
            self.hosts[host].is_isolated = false;
        }
        self.start(hosts, 2_000);
    }

    /// The token in the options, or a new one.
    fn restore_token(&mut self) -> String {
        if self.rng.chance(600) {
            self.token.clone()
        } else {
            self.rng.any().to_string()
        }
    }

    fn until_fenced(&mut self, hosts: &[usize]) -> Checked {
        self.until("a member is not fenced", |site| {
            hosts.iter().all(|host| site.markers(*host).fence.is_some())
        })
    }

    fn wipe_some(&mut self, all: &[usize]) -> Checked {
        let (wiped, kept) = all.split_at(self.rng.between(1, all.len() as u64 - 1) as usize);
        for &host in wiped {
            self.wipe(host);
        }
        self.expect(
            wiped,
            &[DataLost],
            Some("founds a cluster beside its former one"),
        );
        self.start(wiped, 1_000);
        self.until_fenced(wiped)?;

        self.power_failure(all);
        self.pass(16_000, 20_000)?;
        if kept.len() > wiped.len() {
            self.until_serving(kept, "the majority does not serve")?;
            return self.rejoin(wiped, kept[0]);
        }

        let others = [wiped, &kept[1..]].concat();
        self.expect(&kept[1..], &[Replaced], None);
        self.recover(kept[0])?;
        self.until_serving(&kept[..1], "the recovered member does not serve")?;
        self.rejoin(&others, kept[0])
    }

    fn wipe_in_turn(&mut self, all: &[usize]) -> Checked {
        for &host in all {
            self.wipe(host);
            self.expect(&[host], &[DataLost], None);
            self.start(&[host], 0);
            self.pass(500, 8_000)?;
        }
        self.until_serving(all, "no cluster after wiping every member")
            .map(drop)
    }

    fn found_beside_leftover(&mut self, all: &[usize]) -> Checked {
        let (leftover, founders) = all.split_at(1);
        self.lose(leftover);
        for &host in founders {
            self.wipe(host);
        }
        self.start(founders, 200);
        self.until_serving(founders, "no new cluster forms")?;

        self.bring_back(leftover);
        self.pass(3_000, 15_000)?;
        self.power_failure(all);
        self.until_serving(founders, "a leftover stops the new cluster")?;
        self.rejoin(leftover, founders[0])
    }

    fn restore_by_mistake(&mut self, all: &[usize]) -> Checked {
        let (restored, majority) = all.split_at(1);
        let snapshot = self.save_snapshot(all[0])?;
        let token = self.restore_token();
        self.restore(all[0], &snapshot, restored, &token)?;
        self.start(restored, 0);
        self.until_serving(restored, "the restored member does not serve")?;
        self.until_serving(majority, "the majority does not serve")?;
        self.pass(2_000, 5_000)?;

        self.power_failure(all);
        self.until_serving(
            majority,
            "a restored member stops a cluster that has worked beside it",
        )?;
        self.rejoin(restored, majority[0])
    }

    fn restore_last_member(&mut self, all: &[usize]) -> Checked {
        let (restored, old) = all.split_at(1);
        let snapshot = self.save_snapshot(all[0])?;
        let token = self.restore_token();
        self.cut_power(old);
        self.restore(all[0], &snapshot, restored, &token)?;
        self.start(restored, 0);
        self.until_serving(restored, "the restored member does not serve")?;

        self.expect(old, &[], Some("undoes a restore"));
        self.start(old, 2_000);
        self.pass(3_000, 20_000)?;
        self.cut_power(all);
        self.start(all, 5_000);
        self.pass(6_000, 8_000)?;

        // The operator keeps the restore, overrides the wait on one member, or stops the restored one.
        match self.rng.below(3) {
            0 => return self.rejoin(old, all[0]),
            1 => self
                .markers(old[0])
                .overrides()
                .iter()
                .for_each(|mark| self.store(old[0], mark)),
            _ => self.kill(restored),
        }
        self.expect_running(old);
        self.until_serving(old, "the wait outlasts its cause")?;
        self.rejoin(restored, old[0])
    }

    fn restore_majority(&mut self, all: &[usize]) -> Checked {
        let (missed, restored) = all.split_at(1);
        let snapshot = self.save_snapshot(all[0])?;
        let token = self.restore_token();
        self.pass(0, 5_000)?;
        self.lose(missed);
        for &host in restored {
            self.restore(host, &snapshot, all, &token)?;
        }
        self.start(restored, 200);

        // The member may return before the others have elected a leader.
        self.pass(0, 4_000)?;
        self.expect(missed, &[BesideRestore], None);
        self.bring_back(missed);
        self.pass(3_000, 15_000)?;
        let id = self.until_serving(restored, "the restored members do not serve")?;
        if self.hosts[all[0]].volume.lineage_id == Some(id) {
            return Err("histories mix: the restore was undone".to_owned());
        }
        self.rejoin(missed, restored[0])
    }

    fn undo_restore(&mut self, all: &[usize]) -> Checked {
        let snapshot = self.save_snapshot(all[0])?;
        let token = self.restore_token();
        let mut volumes = Vec::new();
        self.expect(all, &[BesideRestore], None);
        for &host in all {
            volumes.push((host, self.restore(host, &snapshot, all, &token)?));
            self.start(&[host], 0);
            self.pass(0, 5_000)?;
        }
        self.until_serving(all, "a rolling restore gives no cluster")?;

        volumes.sort_by_cached_key(|_| self.rng.any());
        for (host, volume) in volumes {
            self.mount(host, volume);
            self.start(&[host], 0);
            self.pass(0, 15_000)?;
        }
        Ok(())
    }

    fn replace_by_recovery(&mut self, all: &[usize]) -> Checked {
        let (recovered, old) = all.split_at(1);
        self.lose(old);
        let mut volumes = vec![(all[0], self.copy_of(all[0]))];
        self.recover(all[0])?;
        self.until_serving(recovered, "the recovered member does not serve")?;
        self.expect(old, &[Replaced], None);
        self.bring_back(old);
        self.until_fenced(old)?;

        self.expect(old, &[Replaced], Some("resumes a replaced history"));
        self.cut_power(recovered);
        self.pass(0, 30_000)?;
        self.start(recovered, 0);
        self.until_serving(recovered, "the recovered member does not serve")?;
        volumes.extend(old.iter().map(|host| (*host, self.copy_of(*host))));
        self.rejoin(old, all[0])?;

        // It was a mistake, and the old directories return one at a time.
        if self.rng.chance(500) {
            volumes.sort_by_cached_key(|_| self.rng.any());
            for (host, volume) in volumes {
                self.mount(host, volume);
                self.expect(&[host], &[Replaced], None);
                self.start(&[host], 0);
                self.pass(0, 8_000)?;
            }
        }
        Ok(())
    }

    fn set_force_flag(&mut self, all: &[usize]) -> Checked {
        let (forced, others) = all.split_at(1);
        let is_needed = self.rng.chance(600);
        self.kill(if is_needed { all } else { forced });
        self.hosts[all[0]].forces = true;
        self.hosts[all[0]].if_forced = (!is_needed).then_some("was forced beside a quorum");
        self.start(forced, 0);
        self.until_serving(forced, "the member with the flag does not serve")?;
        if is_needed {
            self.expect(others, &[Removed], Some("undoes a forced start"));
            self.start(others, 2_000);
            self.pass(3_000, 5_000)?;
            self.rejoin(others, all[0])?;
        }

        // The flag is forgotten, and this host boots first.
        self.hosts[all[0]].if_forced = Some("was forced by a leftover flag");
        self.cut_power(all);
        self.start(forced, 0);
        self.pass(0, 30_000)?;
        self.start(others, 2_000);
        self.until_serving(all, "a leftover flag stops the cluster")?;

        self.hosts[all[0]].forces = false;
        self.power_failure(forced);
        Ok(())
    }

    fn start_copy(&mut self, all: &[usize]) -> Checked {
        let spare = self.spare();
        let copy = self.copy_of(all[0]);
        self.mount(spare, copy);
        self.expect(
            &[spare],
            &[Reason::Copy],
            Some("takes part beside its original"),
        );
        self.start(&[spare], 2_000);
        self.pass(3_000, 5_000)?;

        // With the flag, the copy becomes a cluster of its own.
        self.kill(&[spare]);
        self.expect_running(&[spare]);
        self.hosts[spare].forces = true;
        self.hosts[spare].if_forced = None;
        self.start(&[spare], 0);
        self.until_serving(&[spare], "a forced copy does not serve")?;
        self.power_failure(all);
        self.until_serving(all, "a forced copy stops its original")?;

        self.hosts[spare].forces = false;
        self.wipe(spare);
        Ok(())
    }

    fn move_member(&mut self, all: &[usize]) -> Checked {
        let old = all[0];
        let new = self.spare();
        let id = self.node(old).expect("it serves").id();
        self.kill(&[old]);
        let copy = self.copy_of(old);
        self.mount(new, copy);
        self.change_members(all[1], ConfChangeType::ConfChangeUpdateNode, new, id)?;
        self.members = [&all[1..], &[new]].concat();
        self.start(&[new], 0);
        let members = self.members.clone();
        self.until_serving(&members, "the moved member does not serve")?;
        self.pass(2_000, 3_000)?;

        self.expect(
            &[old],
            &[Reason::Copy, Moved],
            Some("takes part at a former address"),
        );
        self.power_failure(&[all, &[new]].concat());
        self.pass(16_000, 18_000)?;
        self.wipe(old);
        Ok(())
    }
}
