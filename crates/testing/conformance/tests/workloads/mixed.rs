//! Our members and real etcd's in one cluster, under load from real clients. The test goes from the
//! first Quorate member that joins to the last etcd member that leaves, and back.
//!
//! Clients use puts, watches, transactions, range deletes, leases and compactions all the time
//! (`conformance::history`), and the test adds users, roles and v2 keys. After every step the clients pause
//! for a moment, and the test compares `HashKV` on all members. At the end one order of all changes
//! must explain everything that the clients saw, as in a cluster that never changed.
//!
//! With `QUORATE_UNDER_TEST`, the real etcd in that folder takes the place of our program, to try
//! the suite itself.

use conformance::cluster::{Cluster, Plan, admin};
use conformance::ctl::Ctl;
use conformance::history::{Recorder, Workload};
use conformance::programs::{self, Program};
use conformance::server::{http, http_get};
use conformance::suite::{note, seed};
use conformance::{need, wait};
use proto::etcdserverpb::Member;
use std::process::Command;
use std::time::{Duration, Instant};

/// Number of entries after which a member makes a snapshot. After its first one, an etcd member can
/// no longer send its log from the beginning.
const SNAPSHOT_COUNT: u64 = 6_000;
/// Pause and total number of the calls until the first member has joined: a few hundred calls a
/// second. So it joins under load, but the log still begins with its first entry.
const SLOWLY: (Duration, usize) = (Duration::from_millis(80), 5_000);
/// Time in which etcd writes to its disk what it has applied: twice its `--backend-batch-interval`.
const COMMITTED: Duration = Duration::from_millis(200);
/// Time limit for the cluster to write again.
const RECOVERY: Duration = Duration::from_secs(60);

#[test]
fn members_of_etcd_3_5_are_replaced_one_by_one_and_come_back() {
    tell("etcd-3.5.1");
}

#[test]
fn members_of_etcd_3_4_are_replaced_one_by_one_and_come_back() {
    tell("etcd-3.4");
}

/// The data of members of etcd differed while they were alone in their cluster.
struct EtcdDiffers(String);

/// Runs the whole test with the etcd in this folder of the peers.
///
/// Members of etcd 3.4.23 can diverge from each other before a Quorate member joins. The test
/// cannot continue with such a cluster, so it retries once.
fn tell(folder: &str) {
    for is_last in [false, true] {
        let Err(why) = std::panic::catch_unwind(|| replace_all(folder)) else {
            return;
        };
        match why.downcast::<EtcdDiffers>() {
            Ok(differs) if is_last => panic!("{}", differs.0),
            Ok(differs) => note(&format!("{folder}: the test begins again: {}", differs.0)),
            Err(why) => std::panic::resume_unwind(why),
        }
    }
}

fn replace_all(folder: &str) {
    let suite = format!("mixed with {folder}");
    let ours = need!(&suite, programs::under_test());
    let theirs = need!(&suite, programs::etcd(folder));
    let ctl = need!(&suite, programs::peer(folder, "etcdctl"));
    let mut mixed = Mixed::found(suite, &theirs, 3, &ctl);

    let ours_1 = mixed.joins(&ours, "by etcd's log");
    assert_eq!(mixed.snapshots_sent(), 0, "it was to get the log alone");
    mixed.leads(ours_1);
    mixed.leads(0);

    mixed.many_entries();
    mixed.is_removed(ours_1, 0);
    let ours_2 = mixed.joins(&ours, "by a snapshot of etcd's");
    assert!(mixed.snapshots_sent() > 0, "it was to get a snapshot");
    mixed.leads(ours_2);

    let ours_3 = mixed.joins(&ours, "by one of ours");
    mixed.is_removed(0, ours_2);
    mixed.is_removed(1, ours_2);
    mixed.is_removed(2, ours_2);

    mixed.many_entries();
    let theirs_4 = mixed.joins(&theirs, "by a snapshot of ours");
    assert!(
        mixed.cluster.log(theirs_4).contains("applied snapshot"),
        "it was to get a snapshot"
    );
    mixed.leads(theirs_4);
    mixed.restarts(theirs_4);
    mixed.restarts(ours_3);

    let theirs_5 = mixed.joins(&theirs, "under etcd's lead again");
    mixed.leads(theirs_5);
    mixed.is_removed(ours_2, theirs_5);
    mixed.is_removed(ours_3, theirs_5);
    mixed.judge();
}

/// etcd 3.5.1 to 3.5.19 store each member in their backend file as it was when it was added (etcd
/// #19557). A member that joins by such a snapshot must still know which members vote. Otherwise it
/// alone rejects the next learner, and counts other voters than the rest.
#[test]
fn who_comes_by_a_snapshot_of_etcd_3_5_1_knows_who_votes() {
    let suite = "members told by etcd 3.5.1".to_owned();
    let ours = need!(&suite, programs::under_test());
    let theirs = need!(&suite, programs::etcd("etcd-3.5.1"));
    let ctl = need!(&suite, programs::peer("etcd-3.5.1", "etcdctl"));
    let mut mixed = Mixed::found(suite, &theirs, 1, &ctl);
    mixed.joins(&ours, "by etcd's log");
    mixed.many_entries();
    let before = mixed.snapshots_sent();
    let ours_2 = mixed.joins(&ours, "by a snapshot of etcd's");
    assert!(mixed.snapshots_sent() > before, "it was to get a snapshot");
    mixed.leads(ours_2);
    mixed.joins(&ours, "under who came by that snapshot");
    mixed.judge();
}

#[test]
fn members_of_etcd_3_5_are_replaced_in_place_and_come_back() {
    replace_in_place("etcd-3.5.1", "3.5");
}

#[test]
fn members_of_etcd_3_4_are_replaced_in_place_and_come_back() {
    replace_in_place("etcd-3.4", "3.4");
}

#[test]
#[ignore = "needs etcd 3.6 and 3.7"]
fn members_of_other_releases_are_replaced_in_place_and_come_back() {
    for release in ["3.6", "3.7"] {
        replace_in_place(&format!("etcd-{release}"), release);
    }
}

/// Stops each member, and starts our program on its data directory. Then the same way back. No
/// call may fail while a follower is replaced.
fn replace_in_place(folder: &str, release: &str) {
    let suite = format!("in place of {folder}");
    let ours = need!(&suite, programs::quorate());
    let theirs = need!(&suite, programs::etcd(folder));
    let ctl = need!(&suite, programs::peer("etcd-3.5.1", "etcdctl"));
    let mut mixed = Mixed::found(suite, &theirs, 3, &ctl);
    mixed.recorder.speed_up();
    let version = format!("\"etcdcluster\":\"{release}.0\"");
    wait::until(RECOVERY, "the cluster has its version", || {
        http_get(mixed.cluster.address(0), "/version").is_ok_and(|r| r.body.contains(&version))
    });
    for (program, back) in [(&ours, None), (&theirs, Some(release))] {
        // So each direction replaces a follower and a leader.
        ok(mixed.recorder.in_silence(|| mixed.cluster.lead(1)));
        for member in 0..3 {
            // The clients know of the stop, as those behind a balancer do.
            mixed.voters.retain(|voter| *voter != member);
            mixed.serve();
            let term = mixed.term();
            mixed.recorder.in_silence(|| mixed.recorder.take_failures());
            let was_leader = ok(mixed.cluster.leader()) == member;
            ok(mixed.cluster.stop(member));
            if let Some(release) = back {
                let mut command = Command::new(&ours.path);
                command.args(["migrate", "back", "--to", release, "--data-dir"]);
                let done = command.arg(mixed.cluster.data_dir(member)).output();
                assert!(
                    done.as_ref().is_ok_and(|done| done.status.success()),
                    "{done:?}"
                );
            }
            mixed.cluster.switch_to(member, program);
            ok(mixed.cluster.start_again(member));
            mixed.voters.push(member);
            mixed.serve();
            let failed = mixed.recorder.in_silence(|| mixed.recorder.take_failures());
            let role = if was_leader { "leader" } else { "follower" };
            let elections = mixed.term() - term;
            let what = format!(
                "{role} {member} runs {}, {elections} elections, {} calls failed",
                program.name,
                failed.len()
            );
            // A busy machine can cause an election at any time, and that fails calls too.
            assert!(
                was_leader || elections > 0 || failed.is_empty(),
                "{what}: {failed:#?}"
            );
            mixed.compare(&what);
        }
    }
    mixed.judge();
}

/// etcd 3.7 makes up a v2 store for each snapshot. Each new member gets another one.
#[test]
#[ignore = "needs etcd 3.7"]
fn members_that_replace_etcd_3_7_agree_on_v2_keys() {
    let (ours, theirs) = (ok(programs::quorate()), ok(programs::etcd("etcd-3.7")));
    let mut cluster = ok(Plan::new(&vec![theirs; 3]).start());
    many_puts(&cluster, 0);
    for old in 0..3 {
        ok(cluster.lead(old));
        let new = ok(cluster.add(&ours, true, old));
        ok(cluster.promote(new, old));
        cluster.wait_log(new, "saved database snapshot");
        ok(cluster.lead(new));
        ok(cluster.remove(old, new));
    }
    let post = || http(cluster.address(5), "POST", "/v2/keys/q?value=x", "");
    let created: serde_json::Value = serde_json::from_str(&ok(post()).body).expect("JSON");
    let (key, index) = (&created["node"]["key"], &created["node"]["modifiedIndex"]);
    let key = key.as_str().unwrap_or_else(|| panic!("no key: {created}"));
    let swap = format!("/v2/keys{key}?value=swapped&prevIndex={index}");
    assert_eq!(ok(http(cluster.address(3), "PUT", &swap, "")).status, 200);
    assert!(same_v2_keys(&cluster).contains("swapped"));
}

/// The index in the snapshot is below that of the member, and the snapshot has no keys.
#[test]
#[ignore = "needs etcd 3.7"]
fn a_member_keeps_its_v2_keys_through_a_snapshot_of_etcd_3_7() {
    let (ours, theirs) = (ok(programs::quorate()), ok(programs::etcd("etcd-3.7")));
    let mut cluster = ok(Plan::new(&vec![ours; 2]).start());
    for _ in 0..20 {
        ok(http(cluster.address(0), "POST", "/v2/keys/q?value=x", ""));
    }
    let etcd = ok(cluster.add(&theirs, true, 0));
    ok(cluster.promote(etcd, 0));
    ok(cluster.lead(etcd));
    ok(cluster.stop(1));
    many_puts(&cluster, etcd);
    ok(cluster.stop(0));
    // Of these two only etcd can lead.
    ok(cluster.start_again(1));
    cluster.wait_log(1, "saved database snapshot");
    ok(cluster.start_again(0));
    ok(cluster.lead(0));
    ok(cluster.remove(etcd, 0));
    // A follower refuses v2 writes until it has applied the removal.
    ok(http_get(cluster.address(1), "/v2/keys/q?quorum=true"));
    let reply = ok(http(cluster.address(1), "POST", "/v2/keys/q?value=x", ""));
    assert_eq!(reply.status, 201, "{}", reply.body);
    assert_eq!(same_v2_keys(&cluster).matches(r#""x""#).count(), 21);
}

/// Writes more entries than etcd 3.7 keeps.
fn many_puts(cluster: &Cluster, through: usize) {
    let address = cluster.address(through);
    let put = move |_| ok(http(address, "POST", "/v3/kv/put", r#"{"key":"aw=="}"#)).status;
    std::thread::scope(|scope| {
        for _ in 0..20 {
            scope.spawn(move || assert!((0..550).map(put).all(|status| status == 200)));
        }
    });
}

/// Checks that all members have the same v2 keys and index, and returns the keys.
fn same_v2_keys(cluster: &Cluster) -> String {
    let all = cluster.addresses().into_iter().map(|address| {
        let reply = ok(http_get(address, "/v2/keys/?recursive=true&quorum=true"));
        (reply.header("X-Etcd-Index").map(str::to_owned), reply.body)
    });
    let all: Vec<_> = all.collect();
    assert!(all.iter().all(|one| *one == all[0]), "{all:#?}");
    all[0].1.clone()
}

/// The cluster, its clients, and the members that serve them.
struct Mixed {
    suite: String,
    theirs: Program,
    cluster: Cluster,
    recorder: Recorder,
    /// The voters. Changes of membership are sent to the first one.
    voters: Vec<usize>,
    ctl: Program,
    users: usize,
    has_v2: bool,
    begin: Instant,
}

impl Mixed {
    fn found(suite: String, theirs: &Program, size: usize, ctl: &Program) -> Mixed {
        let seed = seed();
        note(&format!("{suite}: QUORATE_SEED={seed}"));
        let has_v2 = !["etcd-3.6", "etcd-3.7"].contains(&theirs.name.as_str());
        let plan = Plan::new(&vec![theirs.clone(); size]);
        let cluster = plan
            .flags(["--snapshot-count", &SNAPSHOT_COUNT.to_string()])
            // The old log format of 3.4 has other texts.
            .flags(["--logger", "zap"])
            .flags(has_v2.then_some("--enable-v2"))
            .start()
            .unwrap_or_else(|error| panic!("{error}"));
        let workload = Workload {
            think: Duration::from_millis(4),
            spares_old_etcd: true,
            ..Workload::MIXED
        };
        let recorder = Recorder::start(workload, &cluster.addresses(), seed);
        recorder.slow_down(SLOWLY.0, SLOWLY.1);
        let mut mixed = Mixed {
            suite,
            theirs: theirs.clone(),
            cluster,
            recorder,
            voters: (0..size).collect(),
            ctl: ctl.clone(),
            users: 0,
            has_v2,
            begin: Instant::now(),
        };
        mixed.check("founded");
        mixed
    }

    /// A new member joins as a learner, catches up, and is promoted.
    fn joins(&mut self, program: &Program, how: &str) -> usize {
        let through = self.voters[0];
        let member = ok(self.cluster.add(program, true, through));
        ok(self.cluster.wait_in_step(member, through));
        self.recorder.speed_up();
        let same = || self.cluster.compare_keys(member, through);
        ok(self.recorder.in_silence(same));
        ok(self.cluster.promote(member, through));
        self.voters.push(member);
        self.serve();
        self.check(&format!("{} joined as {member} {how}", program.name));
        member
    }

    /// Transfers the leadership to a member.
    fn leads(&mut self, member: usize) {
        ok(self.cluster.lead(member));
        let name = self.cluster.program(member).name.clone();
        self.check(&format!("{member} ({name}) leads"));
    }

    /// Removes a member. It must end by itself when it learns of the removal.
    fn is_removed(&mut self, member: usize, through: usize) {
        self.voters.retain(|voter| *voter != member);
        self.serve();
        ok(self.cluster.remove(member, through));
        let status = ok(self.cluster.wait_end(member));
        self.check(&format!(
            "{member} is removed and ended with status {status}"
        ));
    }

    /// Stops a member and starts it again.
    fn restarts(&mut self, member: usize) {
        ok(self.cluster.stop(member));
        ok(self.cluster.start_again(member));
        self.check(&format!("{member} has restarted"));
    }

    /// Writes until the log is so long that a new member needs a snapshot. The clients alone would
    /// take half a minute, so keys of the v2 API help. They are no part of the history.
    fn many_entries(&mut self) {
        let index = |mixed: &Mixed| {
            let address = mixed.cluster.address(mixed.voters[0]);
            let status = admin::persist(RECOVERY, || admin::status(address));
            ok(status.map_err(|failure| failure.to_string())).raft_index
        };
        let (from, until) = (index(self), Instant::now() + RECOVERY);
        let address = self.cluster.address(self.voters[0]);
        while index(self) < from + SNAPSHOT_COUNT + 500 {
            assert!(Instant::now() < until, "too few writes in {RECOVERY:?}");
            std::thread::scope(|scope| {
                for writer in 0..16 {
                    let path = format!("/v2/keys/filler/{writer}?value=x");
                    // Only the length of the log counts, not which writes succeed.
                    let write = move |_| drop(http(address, "PUT", &path, ""));
                    scope.spawn(move || (0..20).for_each(write));
                }
            });
        }
        self.check("thousands of entries later");
    }

    /// The highest term of a voter.
    fn term(&self) -> u64 {
        let terms = self.voters.iter().map(|voter| {
            let status = admin::persist(RECOVERY, || admin::status(self.cluster.address(*voter)));
            ok(status.map_err(|failure| failure.to_string())).raft_term
        });
        terms.max().expect("a cluster has voters")
    }

    /// Number of snapshots sent by members of etcd, counted in their logs.
    fn snapshots_sent(&self) -> usize {
        let logs = self.cluster.running().into_iter();
        let logs = logs.map(|member| self.cluster.log(member));
        logs.map(|log| log.matches("sent database snapshot").count())
            .sum()
    }

    /// Sets the members that clients use: only voters, because learners reject their requests.
    fn serve(&mut self) {
        let addresses = self.voters.iter().map(|voter| self.cluster.address(*voter));
        self.recorder.serve_by(&addresses.collect::<Vec<_>>());
    }

    /// Checks that all voters list the same members, with the same client URLs, and no others.
    fn same_members(&self, what: &str) {
        let until = Instant::now() + RECOVERY;
        let lists = || {
            let voters = self.voters.iter();
            let lists = voters.map(|voter| admin::member_list(self.cluster.address(*voter)));
            lists.collect::<Result<Vec<_>, _>>()
        };
        let are_whole = |lists: &Vec<Vec<Member>>| {
            let first = &lists[0];
            let is_known = |member: &Member| !member.is_learner && !member.client_ur_ls.is_empty();
            lists.iter().all(|list| list == first)
                && first.len() == self.voters.len()
                && first.iter().all(is_known)
        };
        loop {
            let lists = lists();
            if lists.as_ref().is_ok_and(are_whole) {
                return;
            }
            // A member that has just joined publishes itself a moment later.
            assert!(Instant::now() < until, "{what}: members: {lists:#?}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Like [`Mixed::compare`]. Also, members of etcd can read their log again.
    fn check(&mut self, what: &str) {
        self.write(what);
        self.reads_its_log(what);
        self.same_data(what);
    }

    /// Checks the cluster: it accepts writes, and all voters have the same members and history.
    fn compare(&mut self, what: &str) {
        self.write(what);
        self.same_data(what);
    }

    /// Waits for writes of the clients, and adds users, roles and v2 keys.
    fn write(&mut self, what: &str) {
        let (before, until) = (self.recorder.acknowledged(), Instant::now() + RECOVERY);
        while self.recorder.acknowledged() < before + 50 {
            assert!(
                Instant::now() < until,
                "{what}: no writes within {RECOVERY:?}"
            );
            std::thread::sleep(Duration::from_millis(10));
        }
        self.auth_entries(what);
        if self.has_v2 {
            self.v2_entries(what);
        }
    }

    fn same_data(&self, what: &str) {
        self.same_members(what);
        let voters = &self.voters;
        let same = self
            .recorder
            .in_silence(|| self.cluster.compare_hashes(voters));
        let is_theirs = |voter: &usize| self.cluster.program(*voter).path == self.theirs.path;
        let (revision, hash) = same.unwrap_or_else(|wrong| {
            if voters.iter().all(is_theirs) {
                let wrong = format!("members of etcd alone: {what}: {wrong}");
                std::panic::panic_any(EtcdDiffers(wrong));
            }
            panic!("{what}: {wrong}")
        });
        note(&format!(
            "{} {:6.1} s: {what}; HashKV {hash} at {revision} on {voters:?}",
            self.suite,
            self.begin.elapsed().as_secs_f64()
        ));
    }

    /// Kills one member of etcd and starts it again. An entry that it does not understand would
    /// stop it now, and at each later start.
    ///
    /// No client writes meanwhile: etcd 3.5.0 to 3.5.2 lose entries if they are killed under load
    /// (etcd #13766).
    fn reads_its_log(&mut self, what: &str) {
        let leader = ok(self.cluster.leader());
        let is_theirs = |voter: &&usize| self.cluster.program(**voter).path == self.theirs.path;
        let followers = self.voters.iter().filter(|voter| **voter != leader);
        if let Some(member) = followers.copied().find(|voter| is_theirs(&voter)) {
            self.recorder.in_silence(|| {
                std::thread::sleep(COMMITTED);
                self.cluster.kill(member);
            });
            let started = self.cluster.start_again(member);
            started.unwrap_or_else(|why| panic!("{what}: {why}"));
        }
    }

    /// Adds a user, a role and a permission, which every later member must know. Sends the requests
    /// to the newest voter.
    fn auth_entries(&mut self, what: &str) {
        let ctl = |voter: &usize| Ctl::new(&self.ctl, self.cluster.address(*voter).to_string());
        self.users += 1;
        let (user, role) = (format!("user{}", self.users), format!("role{}", self.users));
        let added = format!("{user}:secret");
        let newest = self.voters.last().expect("a cluster has voters");
        let key = format!("a/{:02}", self.users);
        for arguments in [
            &["user", "add", &added][..],
            &["role", "add", &role],
            &["role", "grant-permission", &role, "readwrite", &key],
            &["user", "grant-role", &user, &role],
        ] {
            let answer = ctl(newest).run(arguments);
            assert_eq!(answer.code, 0, "{what}: {arguments:?}: {answer:?}");
        }
        // Every member must list all users that were ever added.
        let users_of = |voter: &usize| {
            let answer = ctl(voter).run(&["user", "list"]);
            answer.out.lines().count()
        };
        for voter in &self.voters {
            let until = Instant::now() + RECOVERY;
            while users_of(voter) < self.users {
                assert!(
                    Instant::now() < until,
                    "{what}: member {voter} misses users"
                );
            }
        }
    }

    /// Adds a key of the v2 API through the newest voter. All voters must list the same keys with
    /// the same indexes, whether they got them by the log or by a snapshot.
    fn v2_entries(&self, what: &str) {
        let newest = self.voters.last().expect("a cluster has voters");
        // etcd 3.5 fails to update a directory. No member may then count it.
        for voter in &self.voters {
            let update = "/v2/keys/steps?dir=true&prevExist=true";
            ok(http(self.cluster.address(*voter), "PUT", update, ""));
        }
        let added = ok(http(
            self.cluster.address(*newest),
            "POST",
            "/v2/keys/steps?value=done",
            "",
        ));
        assert_eq!(added.status, 201, "{what}: {}", added.body);
        let list = |voter: &usize| {
            let path = "/v2/keys/steps?quorum=true&sorted=true";
            ok(http_get(self.cluster.address(*voter), path)).body
        };
        let expected = list(newest);
        assert_eq!(
            expected.matches("done").count(),
            self.users,
            "{what}: {expected}"
        );
        for voter in &self.voters {
            assert_eq!(list(voter), expected, "{what}: member {voter}");
        }
    }

    fn judge(mut self) {
        ok(self.recorder.stop_calling());
        let through = self.cluster.address(self.voters[0]);
        let last = admin::persist(RECOVERY, || admin::revision(through));
        let last = ok(last.map_err(|failure| failure.to_string()));
        let verdict = ok(self.recorder.judge(last));
        note(&format!("{}: {verdict:?}", self.suite));
    }
}

#[track_caller]
fn ok<T>(done: Result<T, String>) -> T {
    done.unwrap_or_else(|error| panic!("{error}"))
}
