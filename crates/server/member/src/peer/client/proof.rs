//! Proves that a request comes from the member that it names.
//!
//! ```text
//!   caller                                              receiver
//!     request, with its id and a random number  ----->
//!                                               <-----  GET /members/proof/<id>/<number>
//!     200 while that request is in flight       ----->  (at the peer URL that the cluster lists)
//! ```
//! Only the process at the member's peer URL knows the number; with TLS it also needs a server
//! certificate for that host. A client's certificate does not help, even if it is of the same CA.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use http::HeaderName;
use state::membership::id_to_hex;

use crate::peer::routes::CONFIRM;

/// Header with the random number.
pub(crate) const PROOF: HeaderName = HeaderName::from_static("x-quorate-proof");

/// The paths that confirm the requests in flight, one for each.
#[derive(Clone, Default)]
pub(crate) struct Proofs(Arc<Mutex<BTreeSet<String>>>);

/// Valid until it is dropped.
pub(super) struct Proof {
    pub number: String,
    path: String,
    of: Proofs,
}

/// The path at which member `id` confirms `number`. `None` unless that has 32 hexadecimal digits.
pub(super) fn path(id: u64, number: &str) -> Option<String> {
    let is_valid = number.len() == 32 && number.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| format!("{CONFIRM}{}/{number}", id_to_hex(id)))
}

impl Proofs {
    pub(super) fn issue(&self, id: u64) -> Proof {
        let number = format!("{:032x}", u128::from_le_bytes(machine::host::random()));
        let path = path(id, &number).expect("32 hexadecimal digits");
        self.lock().insert(path.clone());
        let of = self.clone();
        Proof { number, path, of }
    }

    pub(super) fn confirms(&self, path: &str) -> bool {
        self.lock().contains(path)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for Proofs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Proofs").finish_non_exhaustive()
    }
}

impl Drop for Proof {
    fn drop(&mut self) {
        self.of.lock().remove(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_holds_for_one_member_while_its_request_is_in_flight() {
        let proofs = Proofs::default();
        let (proof, other) = (proofs.issue(7), proofs.issue(7));
        assert_ne!(proof.number, other.number);
        let [own, foreign] = [7, 8].map(|id| path(id, &proof.number).expect("a path"));
        assert!(proofs.confirms(&own) && !proofs.confirms(&foreign));
        drop(proof);
        assert!(!proofs.confirms(&own));
        for forged in ["", "../../version", &"g".repeat(32), &"0".repeat(33)] {
            assert_eq!(path(7, forged), None);
        }
    }
}
