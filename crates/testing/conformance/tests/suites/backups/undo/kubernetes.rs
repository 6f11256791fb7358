//! `--kubernetes-namespace`, on a table of keys and with a real API server.

use conformance::api_server::ApiServer;
use serde_json::json;

use super::*;

#[test]
fn a_namespace_selects_its_objects_and_no_namesake() {
    let table = [
        ("/k/clusterroles/shop", ""),
        ("/k/example.com/shop/cluster-scoped", ""),
        ("/k/example.com/shop/specs/a", "specs"),
        ("/k/example.com/widgets/shop/a", "shop"),
        ("/k/example.com/zones/shop", ""),
        ("/k/health", ""),
        ("/k/namespaces/shop", "shop"),
        ("/k/namespaces/shop-2", ""),
        ("/k/namespaces/specs", "specs"),
        ("/k/pods/shop-2/a", ""),
        ("/k/pods/shop/a.b", "shop"),
        ("/k/pods/specs/shop", "specs"),
        ("/k/services/endpoints/shop/a", "shop"),
        ("/k/services/specs/shop/a", "shop"),
        ("/k/services/specs/specs/a", "specs"),
        ("/k2/pods/shop/a", ""),
    ];
    let repo = Repository::folder();
    let server = repo.launch().start();
    let ctl = repo.ctl(&server);
    put_all(&ctl, &table.map(|(key, _)| key), "1");
    until_stored(server.socket());
    for (names, prefix) in [
        ("shop", "/k"),
        ("specs", "k/"),
        ("shop,specs", "/k --timeline 1"),
    ] {
        ok(ctl.run(&["del", "", "--prefix"]));
        let first = names.split(',').next().expect("a name");
        put_all(&ctl, &[&format!("/k/jobs/{first}/created-later")], "1");
        let flags =
            format!("--revision 2 --kubernetes-namespace {names} --kubernetes-prefix {prefix}");
        ok(undo(&repo, &server, &flags));
        let selected = table
            .iter()
            .filter(|(_, owner)| names.split(',').any(|name| name == *owner));
        let expected: Vec<_> = selected.map(|(key, _)| format!("{key} 1")).collect();
        assert_eq!(keys(&ctl), expected.join(" "), "{names}");
    }
}

#[test]
#[ignore = "starts a real kube-apiserver"]
fn a_real_api_server_serves_a_restored_namespace() {
    let repo = Repository::folder();
    let server = repo.launch().start();
    restores_a_namespace(&repo, &server, || until_stored(server.socket()));
}

#[test]
#[ignore = "starts a real kube-apiserver"]
fn a_trial_restores_a_namespace_to_real_etcd() {
    let (repo, server) = (Repository::folder(), trial::etcd());
    let mut trial = trial::Trial::with_backups(&repo, &server);
    restores_a_namespace(&repo, &server, || trial.until_stored(&server) as u64);
}

fn restores_a_namespace(
    repo: &Repository,
    server: &Server,
    mut stored_revision: impl FnMut() -> u64,
) {
    let program = need!(
        "kube-apiserver",
        programs::peer("kube-apiserver", "kube-apiserver")
    );
    let api = ApiServer::start(&program, repo.dir.path(), &[server.socket()]);
    let widget = api.define("widgets", "Widget", "Namespaced");
    let [inside, mut outside] = ["shop", "shop-2"].map(|name| api.populate(name, &widget));
    outside.extend([
        api.create(
            "apis/example.com/v1/shop",
            "shop",
            api.define("shop", "Shop", "Cluster"),
        ),
        api.create(
            "apis/rbac.authorization.k8s.io/v1/clusterroles",
            "shop",
            json!({}),
        ),
        api.create("api/v1/namespaces/shop-2/configmaps", "shop", json!({})),
    ]);
    let before: Vec<_> = inside
        .iter()
        .map(|path| api.get(path).expect(path))
        .collect();
    let revision = stored_revision();

    // The steps of the namespace controller: delete the objects, then remove the finalizer.
    for path in inside.iter().chain(&outside).rev() {
        let mut deleted = api.send("DELETE", path, &json!({})).expect(path);
        if deleted["kind"] == "Namespace" {
            deleted["spec"]["finalizers"] = json!([]);
            api.send("PUT", &format!("{path}/finalize"), &deleted)
                .expect(path);
        }
        api.assert_absent(path);
    }
    stored_revision();
    ok(repo
        .ctl(server)
        .run(&["compact", &(revision + 1).to_string()]));

    let said = ok(undo(
        repo,
        server,
        &format!("--revision {revision} --kubernetes-namespace shop"),
    ));
    assert!(
        said.contains(&format!("Keys changed: {}.", inside.len())),
        "{said}"
    );
    for (path, object) in inside.iter().zip(before) {
        assert_eq!(api.get(path), Ok(object), "{path}");
        wait::until(LIMIT, "the watch cache", || {
            api.get(&format!("{path}?resourceVersion=0")).is_ok()
        });
    }
    for path in outside {
        api.assert_absent(&path);
    }
    api.create("api/v1/namespaces/shop/configmaps", "new", json!({}));
}
