//! A revocation names a known host, and is complete when it returns.
