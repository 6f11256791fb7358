//! A host keeps its identity through accidents, and a clone does not take it.
