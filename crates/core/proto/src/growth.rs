//! What a request keeps in the server's memory, and what its response grows with.
//!
//! Every row of [`crate::methods`] and of [`crate::routes`] declares both; without that it does not
//! compile. The server admits requests by these declarations. The test suite `accounting` repeats each
//! row that keeps something until it is refused, and then calls each row whose response grows.

/// Something of which clients can create any amount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Data {
    /// Keys of the v3 API. Their values stay on disk.
    Keys,
    /// Old versions and deletions, until a compaction.
    History,
    /// Leases.
    Leases,
    /// The keys of each lease.
    LeasedKeys,
    /// Users and roles of the v3 API, with their grants and permissions.
    Users,
    /// Simple tokens.
    Tokens,
    /// Members and their URLs.
    Members,
    /// Alarms.
    Alarms,
    /// Watchers of either API.
    Watchers,
    /// Calls that stay open, and keep nothing else.
    Streams,
    /// Keys, directories, users and roles of the v2 API.
    V2,
    /// For a route that calls a method: what that method declares.
    OfMethod,
}

/// The declaration of a row.
#[derive(Clone, Copy, Debug)]
pub struct Growth {
    /// What a request adds to. A request that only shrinks or replaces data in place lists nothing.
    pub resident: &'static [Data],
    /// What its response grows with. Empty if the size of one request bounds the response.
    pub response: &'static [Data],
}
