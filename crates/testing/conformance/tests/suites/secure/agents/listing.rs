//! An operator sees and manages the hosts.
