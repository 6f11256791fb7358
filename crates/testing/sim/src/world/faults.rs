//! Injects faults. They begin one at a time; several may last at the same time.

use std::collections::BTreeMap;

use storage::disk::{Disk as _, MemDisk};

use super::machine::{Life, Machine, Work};
use super::{Event, Heal, Moment, World};
use crate::checker::history::Outcome;
use crate::plan::RATE;

/// More bytes than any simulated disk will hold.
const BOUNDLESS: u64 = 1 << 50;

/// The links between members, and the number of each fault so far.
#[derive(Debug)]
pub(super) struct Links {
    blocked: Vec<Vec<bool>>,
    partition: u64,
    counts: BTreeMap<&'static str, u64>,
}

impl Links {
    pub(crate) fn new(members: usize) -> Links {
        Links {
            blocked: vec![vec![false; members]; members],
            partition: 0,
            counts: BTreeMap::new(),
        }
    }

    /// Adds a member, connected with all others.
    pub(crate) fn grow(&mut self) {
        self.blocked.iter_mut().for_each(|row| row.push(false));
        self.blocked.push(vec![false; self.blocked.len() + 1]);
    }

    pub(crate) fn is_open(&self, from: usize, to: usize) -> bool {
        !self.blocked[from][to]
    }

    pub(crate) fn open_all(&mut self) {
        for row in &mut self.blocked {
            row.fill(false);
        }
    }

    /// Number of times that each fault happened.
    pub(crate) fn counts(&self) -> Vec<(&'static str, u64)> {
        self.counts
            .iter()
            .map(|(name, count)| (*name, *count))
            .collect()
    }

    pub(crate) fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }
}

/// Faults to choose from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Crash,
    Blackout,
    Kill,
    Partition,
    Pause,
    FailedSync,
    FullDisk,
    SlowDisk,
    Drift,
    BitRot,
    Wipe,
    ClockJump,
    FalseReport,
    WitnessStore,
}

impl World {
    pub(super) fn schedule_fault(&mut self) {
        let gap = self.plan.fault_gap_us;
        let wait = self.rng.faults.between(gap / 4, gap * 2);
        self.schedule(wait, Event::Fault);
    }

    pub(super) fn draw_clock(&mut self, member: usize) {
        let rate = if self.plan.faults.drift && self.is_safety_phase {
            self.rng.clock.between(*RATE.start(), *RATE.end())
        } else {
            1000
        };
        self.machines[member].clock.set_rate(self.now_us, rate);
    }

    /// A fault begins.
    pub(super) fn fault(&mut self) {
        if !self.is_safety_phase {
            return;
        }
        self.schedule_fault();
        let on = self.plan.faults;
        let kinds = [
            (on.crash, Fault::Crash),
            (on.blackout, Fault::Blackout),
            (on.kill, Fault::Kill),
            (on.partition, Fault::Partition),
            (on.pause, Fault::Pause),
            (on.failed_sync, Fault::FailedSync),
            (on.full_disk, Fault::FullDisk),
            (on.slow_disk, Fault::SlowDisk),
            (on.drift, Fault::Drift),
            (on.bit_rot, Fault::BitRot),
            (on.wipe, Fault::Wipe),
            (on.clock_jump, Fault::ClockJump),
            (on.false_report, Fault::FalseReport),
            (on.witness_store, Fault::WitnessStore),
        ];
        let kinds: Vec<Fault> = kinds
            .into_iter()
            .filter(|(on, _)| *on)
            .map(|(_, fault)| fault)
            .collect();
        if kinds.is_empty() {
            return;
        }
        let fault = *self.rng.faults.pick(&kinds);
        let member = self.choose_member();
        // Only the worlds about disks, so that the other recorded seeds keep their faults.
        let has_two_disks = self.plan.leader_stays_full;
        match fault {
            Fault::Crash => self.end_soon(member, Moment::PowerCut),
            Fault::Blackout => self.blackout(),
            Fault::Kill => self.end_soon(member, Moment::Kill),
            Fault::Partition => self.partition(),
            Fault::Pause => self.pause(member),
            Fault::FailedSync => self.fail_sync(member),
            Fault::FullDisk if has_two_disks && self.rng.faults.chance(200) => {
                self.block_data_disk(member, replica::DiskState::Full)
            }
            Fault::SlowDisk if has_two_disks && self.rng.faults.chance(200) => {
                self.block_data_disk(member, replica::DiskState::Stalled)
            }
            Fault::FullDisk => self.fill_disk(member),
            Fault::SlowDisk if self.rng.faults.chance(400) => {
                self.links.count("stalled disk");
                self.machines[member].stalled_until_us =
                    self.now_us + self.rng.faults.between(500_000, 6_000_000);
            }
            Fault::SlowDisk => {
                self.links.count("slow disk");
                self.machines[member].slow_until_us =
                    self.now_us + self.rng.faults.between(500_000, 8_000_000);
            }
            Fault::Drift => self.draw_clock(member),
            Fault::BitRot => self.rot(member),
            Fault::Wipe => self.wipe(member),
            Fault::ClockJump => self.jump_clock(member),
            Fault::FalseReport => self.report_falsely(member),
            Fault::WitnessStore => self.disturb_store(member),
        }
    }

    /// Any member, the leader more often than the others.
    pub(super) fn choose_member(&mut self) -> usize {
        let leader = self.machines.iter().position(Machine::leads);
        match leader {
            Some(leader) if self.rng.faults.chance(400) => leader,
            _ => self.rng.faults.below(self.machines.len() as u64) as usize,
        }
    }

    /// Ends a process at once, or while it writes its log or its store, which chance alone would
    /// seldom hit.
    fn end_soon(&mut self, member: usize, how: Moment) {
        let work = *self
            .rng
            .faults
            .pick(&[None, None, Some(Work::Log), Some(Work::Store)]);
        match work {
            Some(work) => self.machines[member].ends_at_work = Some((work, how)),
            None if how == Moment::Kill => self.kill(member),
            None => self.crash(member),
        }
    }

    pub(super) fn crash(&mut self, member: usize) {
        if self.machines[member].life.is_none() {
            return;
        }
        self.links.count("crash");
        self.note(member, "power cut", 0, 0);
        self.work_in_part(member);
        self.cut_power(member);
        let down = self.rng.faults.delay(50_000, 2_000_000);
        self.schedule(down, Event::Heal(Heal::Restart(member)));
    }

    /// Several members lose power at the same moment, perhaps all.
    fn blackout(&mut self) {
        self.links.count("blackout");
        for member in 0..self.machines.len() {
            if self.machines[member].life.is_some() && self.rng.faults.chance(700) {
                self.note(member, "blackout", 0, 0);
                self.work_in_part(member);
                self.cut_power(member);
                let down = self.rng.faults.delay(50_000, 2_000_000);
                self.schedule(down, Event::Heal(Heal::Restart(member)));
            }
        }
    }

    pub(super) fn kill(&mut self, member: usize) {
        if self.machines[member].life.is_none() {
            return;
        }
        self.links.count("kill");
        self.note(member, "kill", 0, 0);
        // Cancel a planned sync failure. The next process could still read from the page cache what
        // the disk has lost (seed 24 found this in the catalog). Only `stopped` simulates that.
        self.machines[member]
            .disk
            .faults(|faults| faults.failing_syncs = 0);
        self.work_in_part(member);
        self.cut_off(member);
        let down = self.rng.faults.delay(20_000, 1_000_000);
        self.schedule(down, Event::Heal(Heal::Restart(member)));
    }

    /// Lets the workers do part of their running jobs before the process ends.
    fn work_in_part(&mut self, member: usize) {
        let disk = self.machines[member].disk.clone();
        let (log_first, log_operations, store_operations) = (
            self.rng.disk.chance(500),
            self.rng.disk.below(5),
            self.rng.disk.below(14),
        );
        let life = self.life(member);
        let (jobs, store) = (life.log_running.take(), life.store_running.take());
        let (mut jobs, mut store) = (jobs, store);
        // The results are dropped, because the process ends here.
        let mut log = |life: &mut Life| {
            disk.faults(|faults| faults.operations_left = Some(log_operations));
            jobs.iter_mut()
                .for_each(|jobs| drop(life.log.run(std::mem::take(jobs))));
        };
        let mut keep = |life: &mut Life| {
            disk.faults(|faults| faults.operations_left = Some(store_operations));
            store
                .take()
                .into_iter()
                .for_each(|job| drop(life.store.run(job)));
        };
        if log_first {
            log(life);
            keep(life);
        } else {
            keep(life);
            log(life);
        }
    }

    /// Cuts the power: unsynced data is lost, in part.
    pub(super) fn cut_power(&mut self, member: usize) {
        if self.end_life(member) {
            self.end_is_noticed(member, false);
        }
        let style = self.rng.disk.below(4);
        let rng = &mut self.rng.disk;
        let disk = &self.machines[member].disk;
        disk.crash(&mut |options: usize| match style {
            0 => 0,
            1 => options - 1,
            _ => rng.below(options as u64) as usize,
        });
    }

    /// Ends the process while its machine runs on. All written data stays readable, synced or not.
    pub(super) fn cut_off(&mut self, member: usize) {
        let disk = &self.machines[member].disk;
        disk.faults(|faults| faults.operations_left = None);
        disk.kill();
        if self.end_life(member) {
            self.end_is_noticed(member, true);
        }
    }

    /// Ends the process. False if there was none.
    pub(super) fn end_life(&mut self, member: usize) -> bool {
        let machine = &mut self.machines[member];
        machine.paused_until_us = 0;
        let Some(life) = machine.life.take() else {
            return false;
        };
        self.repairs.publish(member, None);
        for op in life.tickets.into_values() {
            let delay = self.rng.network.delay(20, 300);
            self.schedule(
                delay,
                Event::Return {
                    op,
                    outcome: Outcome::Unknown,
                },
            );
        }
        self.streams_broken(member);
        true
    }

    fn pause(&mut self, member: usize) {
        self.links.count("pause");
        self.note(member, "pause", 0, 0);
        let length = self.rng.faults.between(300_000, 6_000_000);
        self.machines[member].paused_until_us = self.now_us + length;
    }

    /// Starts the clock of a new process at a random value.
    pub(super) fn restart_clock(&mut self, member: usize) {
        let rng = &mut self.rng.starts;
        let begins_us = match rng.below(4) {
            0 | 1 => rng.below(1_000),
            2 => rng.below(1_000_000_000),
            _ => rng.below(1 << 50),
        };
        self.machines[member].clock.restart(self.now_us, begins_us);
    }

    /// Moves a member's clock forward by up to half a minute. Ticks do not jump: they are counted,
    /// not timed.
    fn jump_clock(&mut self, member: usize) {
        self.links.count("clock jump");
        let by_us = self.rng.faults.between(100_000, 30_000_000);
        self.note(member, "clock jumps", by_us, 0);
        self.machines[member].clock.jump(by_us);
    }

    /// Replaces a member's disk by an empty one and restarts it as the same member. It must not
    /// take part any more.
    fn wipe(&mut self, member: usize) {
        if self.machines[member].is_impaired()
            || !self.can_do_without(member)
            || !self.is_known_as_started(member)
        {
            return;
        }
        self.links.count("wipe");
        self.cut_power(member);
        self.note(member, "disk emptied", 0, 0);
        let machine = &mut self.machines[member];
        machine.disk = MemDisk::new();
        machine.is_wiped = true;
        machine.witness.config.last_release = None;
        machine.is_full = false;
        let down = self.rng.faults.delay(50_000, 2_000_000);
        self.schedule(down, Event::Heal(Heal::Restart(member)));
    }

    fn fail_sync(&mut self, member: usize) {
        if self.machines[member].life.is_none() {
            return;
        }
        self.links.count("failed sync");
        self.note(member, "next sync fails", 0, 0);
        self.machines[member].expects_end = true;
        self.machines[member]
            .disk
            .faults(|faults| faults.failing_syncs = 1);
    }

    fn fill_disk(&mut self, member: usize) {
        if self.machines[member].is_full {
            return;
        }
        self.links.count("full disk");
        let room = self.rng.faults.below(8_192);
        self.leave_room(member, room);
        let length = self.rng.faults.between(500_000, 8_000_000);
        self.schedule(length, Event::Heal(Heal::FullDisk(member)));
    }

    /// Leaves room for this many more bytes on a disk.
    pub(super) fn leave_room(&mut self, member: usize, room: u64) {
        self.note(member, "disk is full", room, 0);
        let machine = &mut self.machines[member];
        machine.is_full = true;
        machine.expects_end = true;
        machine
            .disk
            .faults(|faults| faults.capacity_bytes = Some(BOUNDLESS));
        let used = BOUNDLESS - machine.disk.free_space("/".as_ref()).unwrap_or(BOUNDLESS);
        machine.disk.faults(|faults| {
            faults.capacity_bytes = Some(used + room);
            faults.no_room = self.plan.no_room(room % 16);
        });
    }

    /// Blocks links: those of one member, those between two groups, or one direction only.
    fn partition(&mut self) {
        let members = self.machines.len();
        if members < 2 {
            return;
        }
        self.links.count("partition");
        self.links.open_all();
        self.links.partition += 1;
        let alone = self.choose_member();
        let rng = &mut self.rng.faults;
        let style = rng.below(4);
        let side: Vec<bool> = (0..members)
            .map(|m| {
                if style < 2 {
                    m == alone
                } else {
                    rng.chance(500)
                }
            })
            .collect();
        let one_way = rng.chance(350);
        for (from, row) in self.links.blocked.iter_mut().enumerate() {
            for (to, blocked) in row.iter_mut().enumerate() {
                *blocked = if one_way {
                    side[from] && !side[to]
                } else {
                    side[from] != side[to]
                };
            }
        }
        let partition = self.links.partition;
        self.note(alone, "partition", style, u64::from(one_way));
        let length = self.rng.faults.delay(200_000, 4_000_000);
        self.schedule(length, Event::Heal(Heal::Partition(partition)));
    }

    /// A fault ends.
    pub(super) fn heal(&mut self, heal: Heal) {
        match heal {
            Heal::Restart(member) => {
                let machine = &self.machines[member];
                if machine.life.is_none() && !machine.is_spare && !machine.is_removed {
                    self.restart(member);
                }
            }
            Heal::Partition(partition) => {
                if partition == self.links.partition {
                    self.links.open_all();
                }
            }
            Heal::FullDisk(member) => self.make_room(member),
        }
    }

    pub(super) fn make_room(&mut self, member: usize) {
        self.machines[member].is_full = false;
        self.machines[member]
            .disk
            .faults(|faults| faults.no_room = None);
        self.reset_capacity(member);
    }

    /// Starts a member. Sometimes the power fails again during its recovery, or soon after.
    fn restart(&mut self, member: usize) {
        if self.machines[member].is_lost || self.witnesses.held_down == Some(member) {
            return;
        }
        self.machines[member]
            .disk
            .faults(|faults| faults.failing_syncs = 0);
        let again = self.is_safety_phase && self.plan.faults.crash && self.rng.faults.chance(100);
        if again {
            let operations = self.rng.disk.below(8);
            self.machines[member]
                .disk
                .faults(|faults| faults.operations_left = Some(operations));
            self.links.count("crash at start");
        }
        self.boot(member);
        if again && self.machines[member].life.is_some() {
            return self.crash(member);
        }
        let soon = self.is_safety_phase && self.plan.faults.crash && self.rng.faults.chance(250);
        if soon && self.machines[member].life.is_some() {
            let delay = self.rng.faults.between(0, 300_000);
            self.after(member, delay, Moment::PowerCut);
        }
    }

    /// Whether a power cut was planned for this start.
    pub(super) fn boot_is_cut(&self, member: usize) -> bool {
        let mut cut = false;
        self.machines[member]
            .disk
            .faults(|faults| cut = faults.operations_left.is_some());
        cut
    }

    /// Ends all faults, for the liveness phase.
    pub(super) fn heal_all(&mut self) {
        self.is_safety_phase = false;
        self.links.open_all();
        self.start_members();
        for member in 0..self.machines.len() {
            self.draw_clock(member);
            self.make_room(member);
            let machine = &mut self.machines[member];
            machine.slow_until_us = 0;
            machine.stalled_until_us = 0;
            machine.data_fault = Default::default();
            machine.ends_at_work = None;
            machine.disk.faults(|faults| faults.failing_syncs = 0);
            // A paused process goes on by itself, within seconds.
            if machine.life.is_none() {
                self.schedule(0, Event::Heal(Heal::Restart(member)));
            }
        }
    }
}
