//! The features of a cluster, and which of them the product can combine.

/// How the members form a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bootstrap {
    /// All voters are in `--initial-cluster`.
    Static,
    /// `quorate init` and `quorate join`, with managed certificates.
    Init,
    /// `--initial-cluster-state=auto`.
    Auto,
}

/// The features of a cluster. Its voters get the first indices, and its read replicas the next.
#[derive(Clone, Copy, Debug)]
pub struct Parameters {
    pub bootstrap: Bootstrap,
    pub voters: usize,
    /// Mutual TLS on the client port and the peer port.
    pub tls: bool,
    /// Authentication is enabled, with the user [`ROOT_USER`](super::ROOT_USER).
    pub users: bool,
    pub witness: bool,
    pub read_replicas: usize,
    /// The members that run Quorate upload backups to a shared directory.
    pub backups: bool,
    /// The number of voters that run etcd.
    pub etcd_members: usize,
}

impl Parameters {
    /// A static cluster without optional features.
    pub fn plain(voters: usize) -> Parameters {
        Parameters {
            bootstrap: Bootstrap::Static,
            voters,
            tls: false,
            users: false,
            witness: false,
            read_replicas: 0,
            backups: false,
            etcd_members: 0,
        }
    }

    /// A cluster from `quorate init`, which always has TLS and users.
    pub fn managed(voters: usize) -> Parameters {
        Parameters {
            bootstrap: Bootstrap::Init,
            tls: true,
            users: true,
            ..Parameters::plain(voters)
        }
    }

    /// Rejects the combinations that the product does not support.
    pub fn check(&self) -> Result<(), &'static str> {
        let has_etcd = self.etcd_members > 0;
        if self.voters == 0 {
            return Err("a cluster needs a voter");
        }
        if self.etcd_members > self.voters {
            return Err("only voters can run etcd");
        }
        if self.bootstrap == Bootstrap::Init && !(self.tls && self.users) {
            return Err("`init` always enables TLS and authentication");
        }
        if has_etcd && self.bootstrap != Bootstrap::Static {
            return Err("etcd has neither `init` nor `auto`");
        }
        if self.witness && self.voters != 2 {
            return Err("a witness needs exactly two voters");
        }
        if self.witness && has_etcd {
            return Err("etcd cannot use a witness");
        }
        if self.read_replicas > 1 && has_etcd {
            return Err("etcd allows only one learner");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_features_of_quorate_combine_in_each_bootstrap_mode() {
        for bootstrap in [Bootstrap::Static, Bootstrap::Init, Bootstrap::Auto] {
            let all = Parameters {
                bootstrap,
                witness: true,
                read_replicas: 2,
                backups: true,
                ..Parameters::managed(2)
            };
            assert_eq!(all.check(), Ok(()));
        }
    }

    #[test]
    fn unsupported_combinations_are_rejected_with_their_reason() {
        let mixed = Parameters {
            etcd_members: 1,
            ..Parameters::plain(2)
        };
        assert_eq!(mixed.check(), Ok(()));
        let rejects = |mut parameters: Parameters, change: fn(&mut Parameters), part| {
            change(&mut parameters);
            let reason = parameters.check().expect_err(part);
            assert!(reason.contains(part), "{reason}");
        };
        rejects(Parameters::plain(1), |p| p.voters = 0, "needs a voter");
        rejects(Parameters::plain(3), |p| p.witness = true, "two voters");
        rejects(Parameters::managed(1), |p| p.tls = false, "always");
        rejects(Parameters::managed(1), |p| p.users = false, "always");
        rejects(Parameters::managed(2), |p| p.etcd_members = 1, "neither");
        rejects(mixed, |p| p.bootstrap = Bootstrap::Auto, "neither");
        rejects(mixed, |p| p.etcd_members = 3, "only voters");
        rejects(mixed, |p| p.witness = true, "cannot use a witness");
        rejects(mixed, |p| p.read_replicas = 2, "one learner");
    }
}
