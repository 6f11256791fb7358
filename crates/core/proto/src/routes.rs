//! The table of plain HTTP paths on the client ports. The server serves no other path.

use crate::growth::{Data, Growth};
use crate::methods::Method;

/// The paths of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    /// This path.
    Exact(&'static str),
    /// This path, and all that continue it with a slash.
    Below(&'static str),
    /// All paths with this prefix.
    Prefix(&'static str),
    /// A prefix after which the path is not normalized: a key may have slashes and dots anywhere.
    Verbatim(&'static str),
}

impl Path {
    /// The text that all its paths begin with.
    pub fn text(self) -> &'static str {
        let (Path::Exact(text) | Path::Below(text) | Path::Prefix(text) | Path::Verbatim(text)) =
            self;
        text
    }

    /// Whether a decoded path is one of them.
    pub fn fits(self, path: &[u8]) -> bool {
        let rest = path.strip_prefix(self.text().as_bytes());
        match self {
            Path::Exact(_) => matches!(rest, Some([])),
            Path::Below(_) => matches!(rest, Some([] | [b'/', ..])),
            Path::Prefix(_) | Path::Verbatim(_) => rest.is_some(),
        }
    }
}

/// Defines [`Route`] and [`ALL`] from rows: name, paths, what stays resident, what the response
/// grows with, and for an administrative route, the method whose access rules apply.
macro_rules! table {
    ($($route:ident $kind:ident($path:literal) [$($resident:ident)*] [$($response:ident)*] $($method:ident)?,)*) => {
        /// A row of the table.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Route {$(
            #[doc = concat!("`", $path, "`")]
            $route,
        )*}

        /// All rows. The first one that matches a path serves it.
        pub static ALL: &[Route] = &[$(Route::$route,)*];

        impl Route {
            /// Its paths.
            pub fn path(self) -> Path {
                match self { $(Route::$route => Path::$kind($path),)* }
            }

            /// For a route that administers the cluster: the method whose access rules apply.
            pub fn administers(self) -> Option<Method> {
                match self {
                    $($(Route::$route => Some(Method::$method),)?)*
                    _ => None,
                }
            }

            /// The data that its requests add to, and that its responses grow with.
            pub fn growth(self) -> Growth {
                match self {
                    $(Route::$route => Growth {
                        resident: &[$(Data::$resident),*],
                        response: &[$(Data::$response),*],
                    },)*
                }
            }
        }
    };
}

table! {
    V2Keys          Below("/v2/keys")              [V2 Watchers]                      [V2],
    V2Members       Below("/v2/members")           [Members]                          [Members],
    V2Machines      Exact("/v2/machines")          []                                 [Members],
    V2Users         Below("/v2/auth/users")        [V2]                               [V2],
    V2Roles         Below("/v2/auth/roles")        [V2]                               [V2],
    V2AuthSwitch    Exact("/v2/auth/enable")       []                                 [],
    V2Stats         Prefix("/v2/stats/")           []                                 [Members],
    V2NewList       Exact("/new")                  [V2]                               [],
    Text            Verbatim("/v3/text/")          [Keys History LeasedKeys Watchers] [Keys History],
    GatewayRoot     Exact("/v3")                   []                                 [],
    Gateway         Prefix("/v3/")                 [OfMethod]                         [OfMethod],
    // The prefixes of etcd 3.3 and 3.2.
    GatewayBeta     Prefix("/v3beta/")             [OfMethod]                         [OfMethod],
    GatewayAlpha    Prefix("/v3alpha/")            [OfMethod]                         [OfMethod],
    // Its records have a fixed limit, `ca::registry::RECORDS_MAX`.
    Pki             Exact("/quorate/pki")          []                                 [] RoleGrantPermission,
    Witness         Exact("/quorate/witness")      []                                 [] MemberAdd,
    // Its tables have a fixed number of rows.
    Top             Exact("/quorate/top")          []                                 [] Snapshot,
    Metrics         Exact("/metrics")              []                                 [Members],
    Health          Exact("/health")               []                                 [],
    Livez           Below("/livez")                []                                 [],
    Readyz          Below("/readyz")               []                                 [],
    Version         Exact("/version")              []                                 [],
    Variables       Exact("/debug/vars")           []                                 [Members],
    ConsoleGateway  Prefix("/console/api/v3/")     [OfMethod]                         [OfMethod],
    ConsoleV2Keys   Prefix("/console/api/v2/keys/") [V2 Watchers]                     [V2],
    ConsoleOverview Exact("/console/api/overview") []                                 [Members Alarms],
    ConsoleLevel    Exact("/console/api/level")    []                                 [Keys],
    ConsoleSearch   Exact("/console/api/search")   []                                 [Keys],
    ConsoleUsage    Exact("/console/api/usage")    []                                 [Keys],
    ConsoleServices Exact("/console/api/services") []                                 [Keys V2],
    ConsoleHosts    Exact("/console/api/hosts")    []                                 [Keys],
    ConsoleLeases   Exact("/console/api/leases")   []                                 [Leases LeasedKeys],
    // One preview at a time, within `Share::ConsoleCall`.
    ConsoleImport   Exact("/console/api/import")   []                                 [Keys],
    ConsoleUndo     Exact("/console/api/undo")     []                                 [Keys],
    // Its changes are ordinary transactions of the caller.
    ConsoleApply    Exact("/console/api/apply")    [OfMethod]                         [],
    ConsoleYaml     Exact("/console/api/yaml")     []                                 [],
    ConsoleTop      Exact("/console/api/top")      []                                 [],
    // One search at a time, with a result of bounded size.
    ConsoleHistory  Exact("/console/api/history")  []                                 [] Snapshot,
    // Its files, and the session.
    Console         Below("/console")              []                                 [],
    Root            Exact("/")                     []                                 [],
    Profiles        Below("/debug/pprof")          []                                 [],
    LogLevel        Exact("/config/local/log")     []                                 [],
}
