//! Caches the merged intervals of users with many roles, so that a check needs one search.
//!
//! Merging for every user would take memory for users times permissions. So a user's roles are
//! merged at their first check, while a budget lasts. Checks give the same results without the
//! cache, which may therefore differ between members.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::Store;
use super::ranges::{Intervals, Role};

/// Users with fewer roles are not cached: their roles are searched one by one.
const ROLES_MIN: usize = 4;
/// The budget in intervals, which take one pointer each: a fixed part, and a part proportional to
/// [`Store::items`].
const INTERVALS_BASE: usize = 64 << 10;
const INTERVALS_PER_ITEM: usize = 4;

/// Valid until the next change of users or roles.
#[derive(Default)]
pub(super) struct MergedRoles {
    /// `None`: the budget had no room for this user.
    users: BTreeMap<Vec<u8>, OnceLock<Option<Intervals>>>,
    intervals_left: AtomicUsize,
}

impl MergedRoles {
    pub(super) fn new(store: &Store) -> MergedRoles {
        let users = store.users.iter();
        let users = users.filter(|(_, user)| user.roles().len() >= ROLES_MIN);
        MergedRoles {
            users: users
                .map(|(name, _)| (name.clone(), OnceLock::new()))
                .collect(),
            intervals_left: (INTERVALS_BASE + INTERVALS_PER_ITEM * store.items as usize).into(),
        }
    }

    /// The intervals of `user`, who has `roles`. Only the first call reads the roles.
    pub(super) fn get<'r>(
        &self,
        user: &str,
        roles: impl Iterator<Item = &'r Role> + Clone,
    ) -> Option<&Intervals> {
        let merge = || {
            let merged = Intervals::merge(roles);
            let take = |left: usize| left.checked_sub(merged.count());
            let left = &self.intervals_left;
            left.try_update(Ordering::Relaxed, Ordering::Relaxed, take)
                .ok()?;
            Some(merged)
        };
        self.users.get(user.as_bytes())?.get_or_init(merge).as_ref()
    }
}
