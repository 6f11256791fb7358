//! Rolling upgrades from the release in `QUORATE_PREVIOUS_BIN`.

use conformance::cluster::{Bootstrap, Parameters, Plan};
use conformance::programs;

#[test]
#[ignore = "upgrade: needs the binary of an earlier release"]
fn every_bootstrap_mode_is_upgraded_one_member_at_a_time() {
    let current = programs::quorate().unwrap();
    let mut previous = current.clone();
    previous.path = std::env::var_os("QUORATE_PREVIOUS_BIN")
        .expect("QUORATE_PREVIOUS_BIN is set")
        .into();
    for parameters in [
        Parameters::plain(3),
        Parameters {
            bootstrap: Bootstrap::Auto,
            ..Parameters::plain(3)
        },
        Parameters::managed(3),
        Parameters {
            witness: true,
            ..Parameters::managed(2)
        },
    ] {
        println!("{parameters:?}");
        let mut cluster = Plan::with(parameters).prepare().unwrap();
        let members = cluster.present();
        for &member in &members {
            cluster.switch_to(member, &previous);
        }
        cluster.form().unwrap();
        for &member in members.iter().rev() {
            cluster.wait_status(member, "Tolerates 1");
            cluster.stop(member).unwrap();
            cluster.etcdctl((member + 1) % members.len(), &format!("put k{member} v"));
            cluster.switch_to(member, &current);
            // The founder loses its data before the new release has ever run there.
            if member == 0 && parameters.bootstrap != Bootstrap::Static {
                cluster.wipe(member).unwrap();
            }
            cluster.start_again(member).unwrap();
        }
        for &member in &members {
            cluster.wait_status(member, "Tolerates 1");
            assert_eq!(
                cluster.etcdctl(member, "get k --prefix").lines().count(),
                2 * members.len()
            );
        }
    }
}
