//! Members whose files are damaged repair them from each other, without a step of the operator.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use conformance::cluster::{Cluster, TIMEOUT, admin};
use conformance::programs::{self, Program};
use conformance::server::metric;
use conformance::values::noise;
use conformance::{grpc, need, wait};
use proto::etcdserverpb as pb;

const SUITE: &str = "repair";
/// So many values of this size fill one segment, and begin the next.
const LARGE: (u64, usize) = (30, 900_000);
const SMALL: (u64, usize) = (200, 1_000);

struct Scene {
    program: Program,
    cluster: Cluster,
    /// The number of values, and the size of each.
    values: (u64, usize),
}

impl Scene {
    fn new(program: &Program, values: (u64, usize), flags: &[&str]) -> Scene {
        let mut cluster = Cluster::unstarted(program, 3);
        for member in &mut cluster.members {
            member.flags = flags.iter().map(ToString::to_string).collect();
        }
        cluster.form().expect("a cluster");
        let scene = Scene {
            program: program.clone(),
            cluster,
            values,
        };
        (0..values.0).for_each(|number| scene.put(number));
        (0..3).for_each(|member| scene.has_all(member));
        scene
    }

    fn put(&self, number: u64) {
        let (key, member) = (format!("{number:04}"), self.cluster.members[0].socket());
        let put = || admin::put(member, &key, noise(number, self.values.1));
        admin::persist(TIMEOUT, put).expect("a put");
    }

    fn has_all(&self, member: usize) {
        let socket = self.cluster.members[member].socket();
        let read = || admin::keys_at(socket, admin::revision(socket)?);
        let keys = admin::persist(TIMEOUT, read)
            .unwrap_or_else(|why| panic!("{why}\n{}", self.cluster.tail(member)));
        assert_eq!(keys.len() as u64, self.values.0);
        for (number, kv) in (0..).zip(keys) {
            assert!(kv.value == noise(number, self.values.1), "value {number}");
        }
    }

    /// The first file of a member whose path has this part.
    fn file(&self, member: usize, part: &str) -> Option<PathBuf> {
        let folder = self.cluster.members[member].data_dir().join("member");
        let files = ["store", "wal"]
            .into_iter()
            .flat_map(|name| std::fs::read_dir(folder.join(name)).expect("a folder"));
        let paths = files.map(|entry| entry.expect("an entry").path());
        paths
            .filter(|path| path.to_string_lossy().contains(part))
            .min()
    }

    /// Flips a bit of a value, in the first file whose path has this part.
    fn damage_value(&self, member: usize, part: &str, number: u64) {
        let head = noise(number, 16);
        let (path, at) = wait::for_answer(TIMEOUT, "the value is in the file", || {
            let path = self.file(member, part)?;
            let bytes = std::fs::read(&path).ok()?;
            Some((path, bytes.windows(16).position(|found| found == head)?))
        });
        flip(&path, at as u64 + 100);
    }

    fn wait_repaired(&self, member: usize, files: u64) {
        let socket = self.cluster.members[member].socket();
        wait::until(TIMEOUT, "the repair", || {
            metric(socket, "quorate_repaired_files_total") == files
        });
        assert_eq!(metric(socket, "quorate_damaged_files_total"), files);
        self.cluster.wait_log(member, "repaired a corrupt file");
    }

    fn start_all_to_repair_one_file(&mut self) {
        (0..3).for_each(|member| {
            self.cluster.start(member).expect("it starts");
        });
        for member in 0..3 {
            self.cluster.wait_ready(member).expect("ready");
            self.has_all(member);
            self.wait_repaired(member, 1);
        }
    }

    /// The exit code of `quorate verify`.
    fn verify(&self, member: usize) -> Option<i32> {
        let mut command = Command::new(&self.program.path);
        command
            .arg("verify")
            .arg(self.cluster.members[member].data_dir());
        command.output().expect("it starts").status.code()
    }
}

fn flip(path: &Path, at: u64) {
    let file = File::options().read(true).write(true).open(path);
    let (file, mut byte) = (file.expect("the file"), [0]);
    file.read_exact_at(&mut byte, at).expect("a byte");
    file.write_all_at(&[byte[0] ^ 0x10], at).expect("written");
}

#[test]
fn a_flipped_byte_on_every_member_stops_none() {
    let mut scene = Scene::new(&need!(SUITE, programs::quorate()), LARGE, &[]);
    for member in 0..3 {
        scene.cluster.stop(member).expect("an exit");
        scene.damage_value(member, "/seg-", 3 + 7 * member as u64);
        assert_eq!(scene.verify(member), Some(1));
    }
    scene.start_all_to_repair_one_file();
    for member in 0..3 {
        scene.cluster.stop(member).expect("an exit");
        assert_eq!(scene.verify(member), Some(0));
    }
}

#[test]
fn a_flipped_byte_in_the_newest_segment_of_every_member_stops_none() {
    let mut scene = Scene::new(&need!(SUITE, programs::quorate()), SMALL, &[]);
    for member in 0..3 {
        scene.cluster.stop(member).expect("an exit");
        scene.damage_value(member, "/seg-", 3 + 7 * member as u64);
    }
    scene.start_all_to_repair_one_file();
    for member in 0..3 {
        assert!(!scene.cluster.log(member).contains("copied the store"));
    }
}

/// Neither can apply its log without the other, so each must provide a copy while it waits for one.
#[test]
fn two_members_that_each_need_a_record_of_the_other_for_their_log_both_start() {
    let mut scene = Scene::new(&need!(SUITE, programs::quorate()), SMALL, &[]);
    // A stop writes the values to the store.
    for member in 0..2 {
        scene.cluster.stop(member).expect("an exit");
        scene.cluster.start_again(member).expect("it starts");
    }
    scene.cluster.kill(2);

    let reads_value = |number: u64| pb::Compare {
        key: format!("{number:04}").into(),
        target: pb::compare::CompareTarget::Value as i32,
        target_union: Some(pb::compare::TargetUnion::Value(
            noise(number, SMALL.1).into(),
        )),
        ..Default::default()
    };
    let put = grpc::put_request("0000".to_owned(), noise(0, SMALL.1));
    let request = pb::TxnRequest {
        compare: vec![reads_value(3), reads_value(4)],
        success: vec![pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put)),
        }],
        ..Default::default()
    };
    let socket = scene.cluster.address(0);
    let txn = || admin::call::<_, pb::TxnResponse>(socket, grpc::TXN, &request);
    assert!(admin::persist(TIMEOUT, txn).expect("a response").succeeded);
    scene.put(0);
    (0..2).for_each(|member| scene.cluster.kill(member));

    for member in 0..2 {
        scene.damage_value(member, "/seg-", 3 + member as u64);
        scene.cluster.start(member).expect("it starts");
        scene.cluster.wait_log(member, "found a corrupt file");
    }
    for member in 0..2 {
        scene.cluster.wait_ready(member).expect("ready");
        scene.has_all(member);
    }
}

#[test]
fn headers_and_footers_need_no_other_member() {
    let mut scene = Scene::new(&need!(SUITE, programs::quorate()), LARGE, &[]);
    for member in 0..3 {
        scene.cluster.stop(member).expect("an exit");
        let sealed = scene.file(member, "/seg-").expect("a segment");
        let length = std::fs::metadata(&sealed).expect("a file").len();
        flip(&sealed, [9, length - 1, length - 200][member]);
        assert_eq!(scene.verify(member), Some(1));
    }
    scene.start_all_to_repair_one_file();
    for member in 0..3 {
        assert!(!scene.cluster.log(member).contains("copied the store"));
    }
}

#[test]
fn a_record_without_a_sound_copy_stops_the_member_that_needs_it() {
    let mut scene = Scene::new(&need!(SUITE, programs::quorate()), LARGE, &[]);
    for member in 0..3 {
        scene.cluster.stop(member).expect("an exit");
        scene.damage_value(member, "/seg-", 5);
    }
    (0..3).for_each(|member| {
        scene.cluster.start(member).expect("it starts");
    });
    (0..3).for_each(|member| scene.cluster.wait_ready(member).expect("ready"));
    assert!(admin::keys_at(scene.cluster.members[2].socket(), 0).is_err());
    assert_eq!(scene.cluster.wait_end(2).expect("an exit"), 1);
    let last_words = scene.cluster.tail(2);
    assert!(last_words.contains("checksum mismatch"), "{last_words}");
    scene.put(5);
    scene.has_all(0);
}

#[test]
fn the_scrub_finds_damage_that_no_client_reads() {
    let flags = &["--scrub-interval=1s"];
    let mut scene = Scene::new(&need!(SUITE, programs::quorate()), SMALL, flags);
    // The stop puts everything into the store.
    scene.cluster.stop(2).expect("an exit");
    scene.cluster.start(2).expect("it starts");
    scene.cluster.wait_ready(2).expect("ready");
    scene.damage_value(2, "/seg-", 17);
    scene.wait_repaired(2, 1);
    flip(&scene.file(2, "/catalog-").expect("a catalog"), 60);
    scene.wait_repaired(2, 2);
    let socket = scene.cluster.members[2].socket();
    assert!(metric(socket, "quorate_scrub_passes_total") > 0);
    assert!(metric(socket, "quorate_scrub_bytes_total") > 200_000);
    scene.cluster.stop(2).expect("an exit");
    assert_eq!(scene.verify(2), Some(0));
}

#[test]
fn a_start_repairs_what_it_would_have_to_reject() {
    let mut scene = Scene::new(&need!(SUITE, programs::quorate()), SMALL, &[]);
    let file = |scene: &Scene, part| scene.file(2, part).expect("a file");
    let remove = |path| std::fs::remove_file(path).expect("removed");
    type Damage<'a> = &'a dyn Fn(&Scene);
    let damages: [(&str, Damage); 7] = [
        ("old entry", &|scene| scene.damage_value(2, ".wal", 20)),
        ("short log", &|scene| {
            let log = File::options().write(true).open(file(scene, ".wal"));
            log.and_then(|log| log.set_len(8_192)).expect("cut");
        }),
        ("record", &|scene| scene.damage_value(2, "/seg-", 20)),
        ("header", &|scene| flip(&file(scene, "/seg-"), 13)),
        ("no segment", &|scene| remove(file(scene, "/seg-"))),
        ("catalog", &|scene| flip(&file(scene, "/catalog-"), 17)),
        ("no catalog", &|scene| remove(file(scene, "/catalog-"))),
    ];
    for (name, damage) in damages {
        scene.cluster.stop(2).expect("an exit");
        assert_eq!(scene.verify(2), Some(0), "before {name}");
        damage(&scene);
        assert_eq!(scene.verify(2), Some(1), "{name}");
        scene.put(0);
        scene.cluster.start(2).expect("it starts");
        scene.cluster.wait_ready(2).expect("ready");
        scene.wait_repaired(2, 1);
        scene.has_all(2);
    }
}

#[test]
fn a_member_that_has_lost_entries_waits_for_a_quorum_of_the_others() {
    let mut scene = Scene::new(&need!(SUITE, programs::quorate()), SMALL, &[]);
    scene.cluster.stop(1).expect("an exit");
    // Only the logs of the members 0 and 2 have these.
    scene.values.0 += 10;
    (SMALL.0..scene.values.0).for_each(|number| scene.put(number));
    scene.cluster.kill(0);
    scene.cluster.kill(2);
    scene.damage_value(2, ".wal", SMALL.0 + 4);
    std::fs::remove_file(scene.file(2, "/catalog-").expect("a catalog")).expect("removed");
    // These two would be a quorum that has forgotten acknowledged puts.
    scene.cluster.start(1).expect("it starts");
    scene.cluster.start(2).expect("it starts");
    scene.cluster.wait_log(2, "requesting a copy of the store");
    assert!(admin::revision(scene.cluster.members[1].socket()).is_err());
    scene.cluster.start(0).expect("it starts");
    for member in 0..3 {
        scene.cluster.wait_ready(member).expect("ready");
        scene.has_all(member);
    }
    scene.wait_repaired(2, 1);
}

#[test]
fn a_member_that_waits_for_a_copy_answers_status_and_then_asks_for_its_peers() {
    let mut scene = Scene::new(&need!(SUITE, programs::quorate()), SMALL, &[]);
    // A clean stop writes segments, which cannot be opened without their catalog.
    scene.cluster.stop(2).expect("an exit");
    (0..2).for_each(|member| scene.cluster.kill(member));
    std::fs::remove_file(scene.file(2, "/catalog-").expect("a catalog")).expect("removed");

    scene.cluster.start(2).expect("it starts");
    scene.cluster.wait_log(2, "requesting a copy of the store");
    wait::until(TIMEOUT, "`status` reports the wait", || {
        let report = scene.cluster.run(2, &["status", "-w", "json"]);
        report.out.contains("it is waiting for the other members")
    });
    wait::until(TIMEOUT, "it gives up", || scene.cluster.has_ended(2));
    scene.cluster.wait_log(2, "start them first");
    scene.cluster.kill(2);

    for member in 0..3 {
        scene.cluster.start(member).expect("it starts");
    }
    scene.cluster.wait_ready(2).expect("ready");
    scene.has_all(2);
}
