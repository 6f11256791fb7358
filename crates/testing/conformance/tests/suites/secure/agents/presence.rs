//! An agent keeps its host's record current, and its leases through a restart.
