//! The name by which the cluster knows this machine.

use ca::Issued;
use ca::agent::{Identity, USER_PREFIX};
use hosts::HostId;

use super::enrollment::Enrollment;

/// The host of a process that connects with `options`. An agent's certificate fixes it, whatever the
/// machine is called now. `None`: it has no name that the cluster would accept as its own.
pub(crate) fn host_id(options: &client::Options) -> Option<HostId> {
    let enrolled = Enrollment::of(options).ok().flatten().map(|own| own.name);
    let certificate = certificate(options);
    let identity =
        (certificate.as_ref()).and_then(|own| Identity::of(&own.common_name, &own.serial));
    choose(identity, enrolled.as_deref(), &machine::host::name())
}

fn certificate(options: &client::Options) -> Option<Issued> {
    let (path, _) = options.tls.as_ref()?.certificate.as_ref()?;
    // A pipe can be read only once.
    let bytes = path.is_file().then(|| machine::text_file::read(path))?;
    Issued::read(str::from_utf8(&bytes.ok()?).ok()?)
}

fn choose(identity: Option<Identity<'_>>, enrolled: Option<&str>, machine: &str) -> Option<HostId> {
    let Some(identity) = identity else {
        let id = HostId::new(None, machine).ok();
        return id.filter(|id| !id.name().starts_with("localhost"));
    };
    let mut names = enrolled.into_iter().chain([machine]);
    let name = names.find(|name| ca::agent::host_id(name) == identity.host)?;
    HostId::new(identity.user.strip_prefix(USER_PREFIX), name).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_decides_the_name_of_its_host() {
        let identity = Identity {
            user: "agent/Apps",
            host: &ca::agent::host_id("app1"),
            epoch: 7,
        };
        let renamed = choose(Some(identity), Some("app1"), "other").unwrap();
        assert_eq!(renamed.to_string(), "Apps/app1");
        assert_eq!(renamed.owner(), Some(hosts::Owner::of(&identity)));
        assert_eq!(choose(Some(identity), None, "APP1"), Some(renamed));
        assert_eq!(choose(Some(identity), Some("app2"), "other"), None);

        assert_eq!(choose(None, None, "Web7"), HostId::parse("-/web7"));
        for unusable in ["", "a b", "localhost.localdomain"] {
            assert_eq!(choose(None, None, unusable), None);
        }
    }
}
