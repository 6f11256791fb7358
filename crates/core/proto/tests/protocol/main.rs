//! Tests the messages against bytes of etcd, and the generated code against `protos/`.

mod generated;
mod golden;
