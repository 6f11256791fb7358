//! A host can harm only itself, on every method and route.
