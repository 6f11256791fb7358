//! The endpoints that Quorate serves by default, and that etcd may have answered with status 404.
//!
//! `docs/migrate/migration.md` lists them too.

use state::version::Version;

/// Something that clients or peers can newly reach after a migration.
#[derive(Debug)]
pub struct Addition {
    /// The last etcd 3.x for which this row applies. `None`: it applies to all.
    last_minor: Option<u32>,
    /// `None`: it is always served.
    pub switch: Option<Switch>,
    pub name: &'static str,
    /// Prefixes of its HTTP paths.
    pub paths: &'static [&'static str],
    /// Who can use it, and how to turn it off.
    pub access: &'static str,
}

/// The option that turns an addition off.
#[derive(Clone, Copy, Debug)]
pub enum Switch {
    V2,
    Console,
    Gateway,
}

const ADDITIONS: &[Addition] = &[
    Addition {
        last_minor: Some(5),
        switch: Some(Switch::V2),
        name: "The v2 API",
        paths: &["/v2/", "/new"],
        access: "Open to every client while v3 authentication is disabled. ETCD_ENABLE_V2=false \
                 turns it off",
    },
    Addition {
        last_minor: None,
        switch: Some(Switch::Console),
        name: "The web console",
        paths: &["/console"],
        access: "Served over TLS or loopback, with the client's own permissions. ETCD_CONSOLE=off \
                 turns it off",
    },
    Addition {
        last_minor: None,
        switch: Some(Switch::Gateway),
        name: "Keys as plain text, and older prefixes of the JSON gateway",
        paths: &["/v3/text/", "/v3alpha/", "/v3beta/"],
        access: "The client's own permissions apply. ETCD_ENABLE_GRPC_GATEWAY=false turns the \
                 whole gateway off",
    },
    Addition {
        last_minor: None,
        switch: None,
        name: "Administration",
        paths: &["/quorate/top", "/quorate/witness", "/quorate/pki"],
        access: "Needs the role root, if authentication is enabled",
    },
    Addition {
        last_minor: Some(5),
        switch: None,
        name: "Probes, also at --listen-metrics-urls",
        paths: &["/livez", "/readyz"],
        access: "Open to every client, like /health",
    },
    Addition {
        last_minor: None,
        switch: None,
        name: "gRPC reflection, and the service quoratepb.Fleet for agents",
        paths: &[],
        access: "Reflection is open to every client, and shows only the schema",
    },
    Addition {
        last_minor: None,
        switch: None,
        name: "On the peer port, reports and copies of the data",
        paths: &["/members/"],
        access: "For members. As in etcd, only peer certificates protect this port",
    },
];

/// The additions for a cluster of this version; all of them if the version is unknown.
pub fn additions(version: Option<Version>) -> impl Iterator<Item = &'static Addition> {
    ADDITIONS.iter().filter(move |addition| {
        let limit = addition.last_minor.zip(version);
        limit.is_none_or(|(last, version)| version.minor <= last)
    })
}

#[cfg(test)]
mod tests {
    use proto::routes::Route::*;

    use super::additions;

    #[test]
    fn every_route_that_etcd_lacks_is_listed() {
        // `Root` only redirects browsers to the console. The last two need `--enable-pprof`.
        let unchanged = [
            GatewayRoot,
            Gateway,
            Metrics,
            Health,
            Version,
            Variables,
            Root,
            Profiles,
            LogLevel,
        ];
        for route in proto::routes::ALL {
            let mut prefixes = additions(None).flat_map(|addition| addition.paths);
            let is_listed = prefixes.any(|prefix| route.path().text().starts_with(prefix));
            assert_ne!(is_listed, unchanged.contains(route), "{route:?}");
        }
    }
}
