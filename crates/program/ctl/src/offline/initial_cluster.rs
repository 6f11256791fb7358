//! The members of the cluster that a restore creates.

use client::Url;
use state::membership::{self, Member};

/// The members of `cluster` by ascending ID, and the ID of the member `name`. Its URLs in `cluster`
/// must equal the advertised ones.
pub fn members(
    cluster: &str,
    token: &str,
    name: &str,
    advertised: Option<&str>,
) -> Result<(Vec<Member>, u64), String> {
    let member = |(name, urls): (String, Vec<Url>)| {
        let urls: Vec<_> = urls.iter().map(Url::to_string).collect();
        Member {
            id: membership::member_id(&urls, token, None),
            name,
            peer_urls: Some(urls),
            ..Member::default()
        }
    };
    let cluster = config::initial_cluster(cluster, name, advertised)?;
    let mut members: Vec<Member> = cluster.into_iter().map(member).collect();
    members.sort_by_key(|member| member.id);
    let own = members.iter().find(|member| member.name == name);
    let own = own.expect("the name is listed").id;
    Ok((members, own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn refused(cluster: &str, name: &str, advertised: &str, because: &str) {
        let why = members(cluster, "t", name, Some(advertised)).expect_err("a mistake");
        assert_eq!(why, because);
    }

    #[test]
    fn mistakes_have_the_texts_of_etcd() {
        let one = "http://127.0.0.1:1";
        let scheme = "URL scheme must be http, https, unix, or unixs: ";
        refused("x", "x", one, scheme);
        refused(
            "",
            "x",
            one,
            "couldn't find local name \"x\" in the initial cluster configuration",
        );
        refused(
            "x=127.0.0.1:1",
            "x",
            one,
            "parse \"127.0.0.1:1\": first path segment in URL cannot contain colon",
        );
        refused("x=http://127.0.0.1:1", "x", "", scheme);
        refused(
            "x=http://127.0.0.1",
            "x",
            one,
            "URL address does not have the form \"host:port\": http://127.0.0.1",
        );
        refused(
            "x=http://127.0.0.1:1/",
            "x",
            one,
            "URL must not contain a path: http://127.0.0.1:1/",
        );
        refused(
            "x=http://127.0.0.1:2",
            "x",
            one,
            "--initial-cluster has x=http://127.0.0.1:2 but missing from --initial-advertise-peer-urls=http://127.0.0.1:1 \
             (resolved urls: \"http://127.0.0.1:1\" != \"http://127.0.0.1:2\")",
        );
        refused(
            "x=http://127.0.0.1:1",
            "x",
            "http://127.0.0.1:1,http://127.0.0.1:2",
            "--initial-advertise-peer-urls has http://127.0.0.1:2 but missing from --initial-cluster=x=http://127.0.0.1:1,x=http://127.0.0.1:2",
        );
        refused(
            "x=http://127.0.0.1:1,y=http://127.0.0.1:1",
            "x",
            one,
            "initial cluster x=http://127.0.0.1:1,y=http://127.0.0.1:1 has duplicate url",
        );
    }

    #[test]
    fn a_restore_accepts_the_same_urls_as_the_server() {
        let own_id = |url: &str| members(&format!("x={url}"), "t", "x", Some(url)).map(|it| it.1);
        for (url, is_valid) in [
            ("http://u@127.0.0.1:1", false),
            ("HTTP://127.0.0.1:1", true),
        ] {
            let args = [format!("--initial-cluster=default={url}")];
            let server = config::read(&args, &config::Env::without_variables());
            assert_eq!(
                matches!(server, config::Outcome::Run(..)),
                is_valid,
                "{url}"
            );
            assert_eq!(own_id(url).is_ok(), is_valid, "{url}");
        }
        assert_eq!(own_id("HTTP://127.0.0.1:1"), own_id("http://127.0.0.1:1"));
    }

    #[test]
    fn members_come_by_id_and_the_own_one_by_its_name() {
        let cluster = "b=http://127.0.0.1:2,a=http://127.0.0.1:1,a=http://127.0.0.1:3";
        let (members, own) = members(
            cluster,
            "t",
            "a",
            Some("http://127.0.0.1:3,http://127.0.0.1:1"),
        )
        .expect("a sound cluster");
        assert!(members.windows(2).all(|pair| pair[0].id < pair[1].id));
        let a = members
            .iter()
            .find(|member| member.id == own)
            .expect("a member");
        assert_eq!(
            (a.name.as_str(), a.peer_urls()),
            (
                "a",
                &[
                    "http://127.0.0.1:1".to_owned(),
                    "http://127.0.0.1:3".to_owned()
                ][..]
            )
        );
        let ipv6 = super::members("x=http://[::1]:1", "t", "x", Some("http://[::1]:1"));
        assert_eq!(ipv6.expect("brackets").0.len(), 1);
    }
}
