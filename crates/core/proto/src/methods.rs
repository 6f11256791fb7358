//! The table of all gRPC methods that the server has, in the order of the services' declarations.
//!
//! A method is a value, [`Method`]. Its row, [`Method::info`], has its names and the rules that the
//! server checks before it answers a call. One rule is not here: clients may ask for an answer only
//! from a member that knows a leader. They decide that for each call, whatever its method.
//!
//! Every method gets its metrics at start, with value 0. The labels of [`Kind`] are the `grpc_type`
//! labels that dashboards filter on.

use crate::growth::{Data, Growth};

/// Kind of a call, by the sides that send a stream of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// One request, one response.
    Unary,
    /// Many requests, one response. etcd has no such method.
    ClientStream,
    /// One request, many responses.
    ServerStream,
    /// Many requests, many responses.
    BidiStream,
}

impl Kind {
    /// The `grpc_type` label.
    pub const fn label(self) -> &'static str {
        match self {
            Kind::Unary => "unary",
            Kind::ClientStream => "client_stream",
            Kind::ServerStream => "server_stream",
            Kind::BidiStream => "bidi_stream",
        }
    }

    /// Whether the client sends more than one message.
    pub const fn client_streams(self) -> bool {
        matches!(self, Kind::ClientStream | Kind::BidiStream)
    }

    /// Whether the server sends more than one message.
    pub const fn server_streams(self) -> bool {
        matches!(self, Kind::ServerStream | Kind::BidiStream)
    }
}

/// The calls that a learner answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Learner {
    /// All.
    Serves,
    /// Only those that accept stale data (`serializable`).
    ServesStale,
    /// None.
    Rejects,
}

/// The credentials that a call needs while authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// None.
    Anyone,
    /// A user's. The content of the request decides which permissions the user needs.
    User,
    /// Those of a user with the role `root`.
    Root,
}

/// One row of the table.
#[derive(Debug)]
pub struct Info {
    /// The HTTP/2 path: `/etcdserverpb.KV/Range`.
    pub path: &'static str,
    /// The `grpc_service` label: `etcdserverpb.KV`.
    pub service: &'static str,
    /// The `grpc_method` label: `Range`.
    pub name: &'static str,
    /// Kind of the call: the sides that send a stream.
    pub kind: Kind,
    /// Source: upstream `server/etcdserver/api/v3rpc/util.go`, `isRPCSupportedForLearner`, and
    /// `interceptor.go`, `newStreamInterceptor`.
    pub learner: Learner,
    /// Source: upstream `server/etcdserver/apply/auth.go`, `needAdminPermission`; `isPermitted`
    /// and `requireAuthInfo` in `server/etcdserver/api/v3rpc`; `server/etcdserver/server.go`,
    /// `checkMembershipOperationPermission`.
    pub access: Access,
    /// The two lists at the end of the row: what stays resident, and what the response grows with.
    pub growth: Growth,
}

impl Method {
    /// The method's row in the table.
    pub fn info(self) -> &'static Info {
        &TABLE[self as usize]
    }
}

/// Finds the method with this path.
pub fn find(path: &str) -> Option<Method> {
    let index = TABLE.iter().position(|row| row.path == path)?;
    Some(ALL[index])
}

/// Defines [`Method`], [`ALL`] and the table from lists of methods by service. Two services have a
/// method `Watch`, so a value may have another name than its method: `HealthWatch (Watch)`.
macro_rules! table {
    ($($service:literal {
        $($method:ident $(($name:ident))? $kind:ident $learner:ident $access:ident
            [$($resident:ident)*] [$($response:ident)*],)*
    })*) => {
        /// A gRPC method. Cast to a number, it is the method's index in [`ALL`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Method {$($(
            #[doc = concat!("`", $service, "/", name!($method $($name)?), "`")]
            $method,
        )*)*}

        /// All methods.
        pub static ALL: &[Method] = &[$($(Method::$method,)*)*];

        static TABLE: &[Info] = &[$($(
            Info {
                path: concat!("/", $service, "/", name!($method $($name)?)),
                service: $service,
                name: name!($method $($name)?),
                kind: Kind::$kind,
                learner: Learner::$learner,
                access: Access::$access,
                growth: Growth {
                    resident: &[$(Data::$resident),*],
                    response: &[$(Data::$response),*],
                },
            },
        )*)*];
    };
}

/// The name that a method has in its service.
macro_rules! name {
    ($method:ident) => {
        stringify!($method)
    };
    ($method:ident $name:ident) => {
        stringify!($name)
    };
}

table! {
    "etcdserverpb.KV" {
        Range                Unary        ServesStale User   []                        [Keys],
        RangeStream          ServerStream Rejects     User   []                        [Keys],
        Put                  Unary        Rejects     User   [Keys History LeasedKeys] [],
        DeleteRange          Unary        Rejects     User   [History]                 [Keys],
        Txn                  Unary        Rejects     User   [Keys History LeasedKeys] [Keys],
        Compact              Unary        Rejects     Root   []                        [],
    }
    "etcdserverpb.Watch" {
        Watch                BidiStream   Rejects     User   [Watchers Streams]        [History],
    }
    "etcdserverpb.Lease" {
        LeaseGrant           Unary        Rejects     User   [Leases]                  [],
        LeaseRevoke          Unary        Rejects     User   [History]                 [],
        LeaseKeepAlive       BidiStream   Rejects     User   [Streams]                 [],
        LeaseTimeToLive      Unary        Rejects     User   []                        [LeasedKeys],
        LeaseLeases          Unary        Rejects     User   []                        [Leases],
    }
    "etcdserverpb.Cluster" {
        MemberAdd            Unary        Rejects     Root   [Members]                 [Members],
        MemberRemove         Unary        Rejects     Root   []                        [Members],
        MemberUpdate         Unary        Rejects     Root   [Members]                 [Members],
        MemberList           Unary        Rejects     User   []                        [Members],
        MemberPromote        Unary        Rejects     Root   []                        [Members],
    }
    "etcdserverpb.Maintenance" {
        Alarm                Unary        Rejects     User   [Alarms]                  [Alarms],
        Status               Unary        Serves      User   []                        [Alarms],
        Defragment           Unary        Rejects     Root   []                        [],
        Hash                 Unary        Rejects     Root   []                        [],
        HashKV               Unary        Rejects     Root   []                        [],
        Snapshot             ServerStream Serves      Root   []                        [Keys History Leases Users Members Alarms V2],
        MoveLeader           Unary        Rejects     Root   []                        [],
        Downgrade            Unary        Rejects     Root   []                        [],
    }
    "etcdserverpb.Auth" {
        AuthEnable           Unary        Rejects     Root   []                        [],
        AuthDisable          Unary        Rejects     Root   []                        [],
        AuthStatus           Unary        Rejects     Anyone []                        [],
        Authenticate         Unary        Rejects     Anyone [Tokens]                  [],
        UserAdd              Unary        Rejects     Root   [Users]                   [],
        UserGet              Unary        Rejects     User   []                        [Users],
        UserList             Unary        Rejects     Root   []                        [Users],
        UserDelete           Unary        Rejects     Root   []                        [],
        UserChangePassword   Unary        Rejects     Root   [Users]                   [],
        UserGrantRole        Unary        Rejects     Root   [Users]                   [],
        UserRevokeRole       Unary        Rejects     Root   []                        [],
        RoleAdd              Unary        Rejects     Root   [Users]                   [],
        RoleGet              Unary        Rejects     User   []                        [Users],
        RoleList             Unary        Rejects     Root   []                        [Users],
        RoleDelete           Unary        Rejects     Root   []                        [],
        RoleGrantPermission  Unary        Rejects     Root   [Users]                   [],
        RoleRevokePermission Unary        Rejects     Root   []                        [],
    }
    "v3lockpb.Lock" {
        Lock                 Unary        Rejects     User   [Keys Leases LeasedKeys Watchers] [],
        Unlock               Unary        Rejects     User   [History]                 [],
    }
    "v3electionpb.Election" {
        Campaign             Unary        Rejects     User   [Keys Leases LeasedKeys Watchers] [],
        Proclaim             Unary        Rejects     User   [History Leases]          [],
        Leader               Unary        Rejects     User   []                        [],
        Observe              ServerStream Rejects     User   [Watchers]                [],
        Resign               Unary        Rejects     User   [History]                 [],
    }
    "grpc.health.v1.Health" {
        HealthCheck (Check)  Unary        Rejects     Anyone []                        [],
        HealthList (List)    Unary        Rejects     Anyone []                        [],
        HealthWatch (Watch)  ServerStream Rejects     Anyone [Streams]                 [],
    }
    "grpc.reflection.v1.ServerReflection" {
        Reflect (ServerReflectionInfo)      BidiStream Serves Anyone [Streams]                 [],
    }
    "grpc.reflection.v1alpha.ServerReflection" {
        ReflectAlpha (ServerReflectionInfo) BidiStream Serves Anyone [Streams]                 [],
    }
    "quoratepb.Fleet" {
        Stranded             Unary        Rejects     User   []                        [],
        LoadTurn             BidiStream   Rejects     User   [Streams]                 [],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_service_has_as_many_methods_as_in_etcd_3_7() {
        let count = |service| TABLE.iter().filter(|row| row.service == service).count();
        assert_eq!(count("etcdserverpb.KV"), 6);
        assert_eq!(count("etcdserverpb.Watch"), 1);
        assert_eq!(count("etcdserverpb.Lease"), 5);
        assert_eq!(count("etcdserverpb.Cluster"), 5);
        assert_eq!(count("etcdserverpb.Maintenance"), 8);
        assert_eq!(count("etcdserverpb.Auth"), 17);
        assert_eq!(count("v3lockpb.Lock"), 2);
        assert_eq!(count("v3electionpb.Election"), 5);
        assert_eq!(count("grpc.health.v1.Health"), 3);
        // And four that etcd does not have.
        assert_eq!(ALL.len(), 52 + 4);
    }

    #[test]
    fn a_method_is_found_by_its_exact_path_only() {
        assert_eq!(find("/etcdserverpb.Watch/Watch"), Some(Method::Watch));
        assert_eq!(find("/etcdserverpb.Watch/watch"), None);
        assert_eq!(find("/etcdserverpb.Watch/Watch/"), None);
        assert_eq!(find(""), None);
        for method in ALL {
            assert_eq!(find(method.info().path), Some(*method));
        }
    }

    #[test]
    fn methods_of_one_name_are_told_apart_by_their_service() {
        let (watch, health) = (Method::Watch.info(), Method::HealthWatch.info());
        assert_eq!((watch.name, health.name), ("Watch", "Watch"));
        assert_eq!(watch.service, "etcdserverpb.Watch");
        assert_eq!(health.service, "grpc.health.v1.Health");
        assert_eq!(watch.kind.label(), "bidi_stream");
    }

    #[test]
    fn a_learner_serves_stale_ranges_its_status_snapshots_and_schema() {
        let served = ALL.iter().map(|method| (*method, method.info().learner));
        let served: Vec<_> = served.filter(|row| row.1 != Learner::Rejects).collect();
        let expected = [
            (Method::Range, Learner::ServesStale),
            (Method::Status, Learner::Serves),
            (Method::Snapshot, Learner::Serves),
            (Method::Reflect, Learner::Serves),
            (Method::ReflectAlpha, Learner::Serves),
        ];
        assert_eq!(served, expected);
    }

    #[test]
    fn only_questions_about_health_schema_and_authentication_need_no_credentials() {
        let open = |method: &&Method| method.info().access == Access::Anyone;
        let open: Vec<Method> = ALL.iter().filter(open).copied().collect();
        let expected = [
            Method::AuthStatus,
            Method::Authenticate,
            Method::HealthCheck,
            Method::HealthList,
            Method::HealthWatch,
            Method::Reflect,
            Method::ReflectAlpha,
        ];
        assert_eq!(open, expected);
    }
}
