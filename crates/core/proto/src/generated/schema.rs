// Generated from protos/ by tests/protocol/generated.rs. Do not edit.
static MESSAGES: &[Message] = &[
Message { oneofs: &[], fields: &[
Field { number: 1, name: "key", json_name: "key", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 2, name: "range_end", json_name: "rangeEnd", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 3, name: "limit", json_name: "limit", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 4, name: "revision", json_name: "revision", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 5, name: "sort_order", json_name: "sortOrder", kind: Kind::Enum(0), is_list: false, oneof: None },
Field { number: 6, name: "sort_target", json_name: "sortTarget", kind: Kind::Enum(1), is_list: false, oneof: None },
Field { number: 7, name: "serializable", json_name: "serializable", kind: Kind::Bool, is_list: false, oneof: None },
Field { number: 8, name: "keys_only", json_name: "keysOnly", kind: Kind::Bool, is_list: false, oneof: None },
Field { number: 9, name: "count_only", json_name: "countOnly", kind: Kind::Bool, is_list: false, oneof: None },
Field { number: 10, name: "min_mod_revision", json_name: "minModRevision", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 11, name: "max_mod_revision", json_name: "maxModRevision", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 12, name: "min_create_revision", json_name: "minCreateRevision", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 13, name: "max_create_revision", json_name: "maxCreateRevision", kind: Kind::Int64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "kvs", json_name: "kvs", kind: Kind::Message(106), is_list: true, oneof: None },
Field { number: 3, name: "more", json_name: "more", kind: Kind::Bool, is_list: false, oneof: None },
Field { number: 4, name: "count", json_name: "count", kind: Kind::Int64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "range_response", json_name: "rangeResponse", kind: Kind::Message(1), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "key", json_name: "key", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 2, name: "value", json_name: "value", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 3, name: "lease", json_name: "lease", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 4, name: "prev_kv", json_name: "prevKv", kind: Kind::Bool, is_list: false, oneof: None },
Field { number: 5, name: "ignore_value", json_name: "ignoreValue", kind: Kind::Bool, is_list: false, oneof: None },
Field { number: 6, name: "ignore_lease", json_name: "ignoreLease", kind: Kind::Bool, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "prev_kv", json_name: "prevKv", kind: Kind::Message(106), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "key", json_name: "key", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 2, name: "range_end", json_name: "rangeEnd", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 3, name: "prev_kv", json_name: "prevKv", kind: Kind::Bool, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "deleted", json_name: "deleted", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 3, name: "prev_kvs", json_name: "prevKvs", kind: Kind::Message(106), is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "compare", json_name: "compare", kind: Kind::Message(107), is_list: true, oneof: None },
Field { number: 2, name: "success", json_name: "success", kind: Kind::Message(108), is_list: true, oneof: None },
Field { number: 3, name: "failure", json_name: "failure", kind: Kind::Message(108), is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "succeeded", json_name: "succeeded", kind: Kind::Bool, is_list: false, oneof: None },
Field { number: 3, name: "responses", json_name: "responses", kind: Kind::Message(109), is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "revision", json_name: "revision", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 2, name: "physical", json_name: "physical", kind: Kind::Bool, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
] },
Message { oneofs: &["etcdserverpb.WatchRequest.request_union"], fields: &[
Field { number: 1, name: "create_request", json_name: "createRequest", kind: Kind::Message(110), is_list: false, oneof: Some(0) },
Field { number: 2, name: "cancel_request", json_name: "cancelRequest", kind: Kind::Message(111), is_list: false, oneof: Some(0) },
Field { number: 3, name: "progress_request", json_name: "progressRequest", kind: Kind::Message(112), is_list: false, oneof: Some(0) },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "watch_id", json_name: "watchId", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 3, name: "created", json_name: "created", kind: Kind::Bool, is_list: false, oneof: None },
Field { number: 4, name: "canceled", json_name: "canceled", kind: Kind::Bool, is_list: false, oneof: None },
Field { number: 5, name: "compact_revision", json_name: "compactRevision", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 6, name: "cancel_reason", json_name: "cancelReason", kind: Kind::String, is_list: false, oneof: None },
Field { number: 7, name: "fragment", json_name: "fragment", kind: Kind::Bool, is_list: false, oneof: None },
Field { number: 11, name: "events", json_name: "events", kind: Kind::Message(113), is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "TTL", json_name: "TTL", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 2, name: "ID", json_name: "ID", kind: Kind::Int64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "ID", json_name: "ID", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 3, name: "TTL", json_name: "TTL", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 4, name: "error", json_name: "error", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "ID", json_name: "ID", kind: Kind::Int64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "ID", json_name: "ID", kind: Kind::Int64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "ID", json_name: "ID", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 3, name: "TTL", json_name: "TTL", kind: Kind::Int64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "ID", json_name: "ID", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 2, name: "keys", json_name: "keys", kind: Kind::Bool, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "ID", json_name: "ID", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 3, name: "TTL", json_name: "TTL", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 4, name: "grantedTTL", json_name: "grantedTTL", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 5, name: "keys", json_name: "keys", kind: Kind::Bytes, is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "leases", json_name: "leases", kind: Kind::Message(114), is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "peerURLs", json_name: "peerURLs", kind: Kind::String, is_list: true, oneof: None },
Field { number: 2, name: "isLearner", json_name: "isLearner", kind: Kind::Bool, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "member", json_name: "member", kind: Kind::Message(115), is_list: false, oneof: None },
Field { number: 3, name: "members", json_name: "members", kind: Kind::Message(115), is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "ID", json_name: "ID", kind: Kind::Uint64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "members", json_name: "members", kind: Kind::Message(115), is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "ID", json_name: "ID", kind: Kind::Uint64, is_list: false, oneof: None },
Field { number: 2, name: "peerURLs", json_name: "peerURLs", kind: Kind::String, is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "members", json_name: "members", kind: Kind::Message(115), is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "linearizable", json_name: "linearizable", kind: Kind::Bool, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "members", json_name: "members", kind: Kind::Message(115), is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "ID", json_name: "ID", kind: Kind::Uint64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "members", json_name: "members", kind: Kind::Message(115), is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "action", json_name: "action", kind: Kind::Enum(2), is_list: false, oneof: None },
Field { number: 2, name: "memberID", json_name: "memberID", kind: Kind::Uint64, is_list: false, oneof: None },
Field { number: 3, name: "alarm", json_name: "alarm", kind: Kind::Enum(3), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "alarms", json_name: "alarms", kind: Kind::Message(116), is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "version", json_name: "version", kind: Kind::String, is_list: false, oneof: None },
Field { number: 3, name: "dbSize", json_name: "dbSize", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 4, name: "leader", json_name: "leader", kind: Kind::Uint64, is_list: false, oneof: None },
Field { number: 5, name: "raftIndex", json_name: "raftIndex", kind: Kind::Uint64, is_list: false, oneof: None },
Field { number: 6, name: "raftTerm", json_name: "raftTerm", kind: Kind::Uint64, is_list: false, oneof: None },
Field { number: 7, name: "raftAppliedIndex", json_name: "raftAppliedIndex", kind: Kind::Uint64, is_list: false, oneof: None },
Field { number: 8, name: "errors", json_name: "errors", kind: Kind::String, is_list: true, oneof: None },
Field { number: 9, name: "dbSizeInUse", json_name: "dbSizeInUse", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 10, name: "isLearner", json_name: "isLearner", kind: Kind::Bool, is_list: false, oneof: None },
Field { number: 11, name: "storageVersion", json_name: "storageVersion", kind: Kind::String, is_list: false, oneof: None },
Field { number: 12, name: "dbSizeQuota", json_name: "dbSizeQuota", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 13, name: "downgradeInfo", json_name: "downgradeInfo", kind: Kind::Message(117), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
] },
Message { oneofs: &[], fields: &[
] },
Message { oneofs: &[], fields: &[
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "hash", json_name: "hash", kind: Kind::Uint32, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "revision", json_name: "revision", kind: Kind::Int64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "hash", json_name: "hash", kind: Kind::Uint32, is_list: false, oneof: None },
Field { number: 3, name: "compact_revision", json_name: "compactRevision", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 4, name: "hash_revision", json_name: "hashRevision", kind: Kind::Int64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
] },
Message { oneofs: &[], fields: &[
Field { number: 2, name: "remaining_bytes", json_name: "remainingBytes", kind: Kind::Uint64, is_list: false, oneof: None },
Field { number: 3, name: "blob", json_name: "blob", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 4, name: "version", json_name: "version", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "targetID", json_name: "targetID", kind: Kind::Uint64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "action", json_name: "action", kind: Kind::Enum(4), is_list: false, oneof: None },
Field { number: 2, name: "version", json_name: "version", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "version", json_name: "version", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "enabled", json_name: "enabled", kind: Kind::Bool, is_list: false, oneof: None },
Field { number: 3, name: "authRevision", json_name: "authRevision", kind: Kind::Uint64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, is_list: false, oneof: None },
Field { number: 2, name: "password", json_name: "password", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "token", json_name: "token", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, is_list: false, oneof: None },
Field { number: 2, name: "password", json_name: "password", kind: Kind::String, is_list: false, oneof: None },
Field { number: 3, name: "options", json_name: "options", kind: Kind::Message(118), is_list: false, oneof: None },
Field { number: 4, name: "hashedPassword", json_name: "hashedPassword", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "roles", json_name: "roles", kind: Kind::String, is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "users", json_name: "users", kind: Kind::String, is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, is_list: false, oneof: None },
Field { number: 2, name: "password", json_name: "password", kind: Kind::String, is_list: false, oneof: None },
Field { number: 3, name: "hashedPassword", json_name: "hashedPassword", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "user", json_name: "user", kind: Kind::String, is_list: false, oneof: None },
Field { number: 2, name: "role", json_name: "role", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, is_list: false, oneof: None },
Field { number: 2, name: "role", json_name: "role", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "role", json_name: "role", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "perm", json_name: "perm", kind: Kind::Message(119), is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "roles", json_name: "roles", kind: Kind::String, is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "role", json_name: "role", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, is_list: false, oneof: None },
Field { number: 2, name: "perm", json_name: "perm", kind: Kind::Message(119), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "role", json_name: "role", kind: Kind::String, is_list: false, oneof: None },
Field { number: 2, name: "key", json_name: "key", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 3, name: "range_end", json_name: "rangeEnd", kind: Kind::Bytes, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 2, name: "lease", json_name: "lease", kind: Kind::Int64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "key", json_name: "key", kind: Kind::Bytes, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "key", json_name: "key", kind: Kind::Bytes, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 2, name: "lease", json_name: "lease", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 3, name: "value", json_name: "value", kind: Kind::Bytes, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "leader", json_name: "leader", kind: Kind::Message(120), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "leader", json_name: "leader", kind: Kind::Message(120), is_list: false, oneof: None },
Field { number: 2, name: "value", json_name: "value", kind: Kind::Bytes, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::Bytes, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
Field { number: 2, name: "kv", json_name: "kv", kind: Kind::Message(106), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "leader", json_name: "leader", kind: Kind::Message(120), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "header", json_name: "header", kind: Kind::Message(105), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "service", json_name: "service", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "status", json_name: "status", kind: Kind::Enum(5), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "statuses", json_name: "statuses", kind: Kind::Message(121), is_list: true, oneof: None },
] },
Message { oneofs: &["grpc.reflection.v1.ServerReflectionRequest.message_request"], fields: &[
Field { number: 1, name: "host", json_name: "host", kind: Kind::String, is_list: false, oneof: None },
Field { number: 3, name: "file_by_filename", json_name: "fileByFilename", kind: Kind::String, is_list: false, oneof: Some(0) },
Field { number: 4, name: "file_containing_symbol", json_name: "fileContainingSymbol", kind: Kind::String, is_list: false, oneof: Some(0) },
Field { number: 5, name: "file_containing_extension", json_name: "fileContainingExtension", kind: Kind::Message(122), is_list: false, oneof: Some(0) },
Field { number: 6, name: "all_extension_numbers_of_type", json_name: "allExtensionNumbersOfType", kind: Kind::String, is_list: false, oneof: Some(0) },
Field { number: 7, name: "list_services", json_name: "listServices", kind: Kind::String, is_list: false, oneof: Some(0) },
] },
Message { oneofs: &["grpc.reflection.v1.ServerReflectionResponse.message_response"], fields: &[
Field { number: 1, name: "valid_host", json_name: "validHost", kind: Kind::String, is_list: false, oneof: None },
Field { number: 2, name: "original_request", json_name: "originalRequest", kind: Kind::Message(99), is_list: false, oneof: None },
Field { number: 4, name: "file_descriptor_response", json_name: "fileDescriptorResponse", kind: Kind::Message(123), is_list: false, oneof: Some(0) },
Field { number: 5, name: "all_extension_numbers_response", json_name: "allExtensionNumbersResponse", kind: Kind::Message(124), is_list: false, oneof: Some(0) },
Field { number: 6, name: "list_services_response", json_name: "listServicesResponse", kind: Kind::Message(125), is_list: false, oneof: Some(0) },
Field { number: 7, name: "error_response", json_name: "errorResponse", kind: Kind::Message(126), is_list: false, oneof: Some(0) },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "instances", json_name: "instances", kind: Kind::Message(127), is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "is_stranded", json_name: "isStranded", kind: Kind::Bool, is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
] },
Message { oneofs: &[], fields: &[
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "cluster_id", json_name: "clusterId", kind: Kind::Uint64, is_list: false, oneof: None },
Field { number: 2, name: "member_id", json_name: "memberId", kind: Kind::Uint64, is_list: false, oneof: None },
Field { number: 3, name: "revision", json_name: "revision", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 4, name: "raft_term", json_name: "raftTerm", kind: Kind::Uint64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "key", json_name: "key", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 2, name: "create_revision", json_name: "createRevision", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 3, name: "mod_revision", json_name: "modRevision", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 4, name: "version", json_name: "version", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 5, name: "value", json_name: "value", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 6, name: "lease", json_name: "lease", kind: Kind::Int64, is_list: false, oneof: None },
] },
Message { oneofs: &["etcdserverpb.Compare.target_union"], fields: &[
Field { number: 1, name: "result", json_name: "result", kind: Kind::Enum(6), is_list: false, oneof: None },
Field { number: 2, name: "target", json_name: "target", kind: Kind::Enum(7), is_list: false, oneof: None },
Field { number: 3, name: "key", json_name: "key", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 4, name: "version", json_name: "version", kind: Kind::Int64, is_list: false, oneof: Some(0) },
Field { number: 5, name: "create_revision", json_name: "createRevision", kind: Kind::Int64, is_list: false, oneof: Some(0) },
Field { number: 6, name: "mod_revision", json_name: "modRevision", kind: Kind::Int64, is_list: false, oneof: Some(0) },
Field { number: 7, name: "value", json_name: "value", kind: Kind::Bytes, is_list: false, oneof: Some(0) },
Field { number: 8, name: "lease", json_name: "lease", kind: Kind::Int64, is_list: false, oneof: Some(0) },
Field { number: 64, name: "range_end", json_name: "rangeEnd", kind: Kind::Bytes, is_list: false, oneof: None },
] },
Message { oneofs: &["etcdserverpb.RequestOp.request"], fields: &[
Field { number: 1, name: "request_range", json_name: "requestRange", kind: Kind::Message(0), is_list: false, oneof: Some(0) },
Field { number: 2, name: "request_put", json_name: "requestPut", kind: Kind::Message(3), is_list: false, oneof: Some(0) },
Field { number: 3, name: "request_delete_range", json_name: "requestDeleteRange", kind: Kind::Message(5), is_list: false, oneof: Some(0) },
Field { number: 4, name: "request_txn", json_name: "requestTxn", kind: Kind::Message(7), is_list: false, oneof: Some(0) },
] },
Message { oneofs: &["etcdserverpb.ResponseOp.response"], fields: &[
Field { number: 1, name: "response_range", json_name: "responseRange", kind: Kind::Message(1), is_list: false, oneof: Some(0) },
Field { number: 2, name: "response_put", json_name: "responsePut", kind: Kind::Message(4), is_list: false, oneof: Some(0) },
Field { number: 3, name: "response_delete_range", json_name: "responseDeleteRange", kind: Kind::Message(6), is_list: false, oneof: Some(0) },
Field { number: 4, name: "response_txn", json_name: "responseTxn", kind: Kind::Message(8), is_list: false, oneof: Some(0) },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "key", json_name: "key", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 2, name: "range_end", json_name: "rangeEnd", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 3, name: "start_revision", json_name: "startRevision", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 4, name: "progress_notify", json_name: "progressNotify", kind: Kind::Bool, is_list: false, oneof: None },
Field { number: 5, name: "filters", json_name: "filters", kind: Kind::Enum(8), is_list: true, oneof: None },
Field { number: 6, name: "prev_kv", json_name: "prevKv", kind: Kind::Bool, is_list: false, oneof: None },
Field { number: 7, name: "watch_id", json_name: "watchId", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 8, name: "fragment", json_name: "fragment", kind: Kind::Bool, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "watch_id", json_name: "watchId", kind: Kind::Int64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "type", json_name: "type", kind: Kind::Enum(9), is_list: false, oneof: None },
Field { number: 2, name: "kv", json_name: "kv", kind: Kind::Message(106), is_list: false, oneof: None },
Field { number: 3, name: "prev_kv", json_name: "prevKv", kind: Kind::Message(106), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "ID", json_name: "ID", kind: Kind::Int64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "ID", json_name: "ID", kind: Kind::Uint64, is_list: false, oneof: None },
Field { number: 2, name: "name", json_name: "name", kind: Kind::String, is_list: false, oneof: None },
Field { number: 3, name: "peerURLs", json_name: "peerURLs", kind: Kind::String, is_list: true, oneof: None },
Field { number: 4, name: "clientURLs", json_name: "clientURLs", kind: Kind::String, is_list: true, oneof: None },
Field { number: 5, name: "isLearner", json_name: "isLearner", kind: Kind::Bool, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "memberID", json_name: "memberID", kind: Kind::Uint64, is_list: false, oneof: None },
Field { number: 2, name: "alarm", json_name: "alarm", kind: Kind::Enum(3), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "enabled", json_name: "enabled", kind: Kind::Bool, is_list: false, oneof: None },
Field { number: 2, name: "targetVersion", json_name: "targetVersion", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "no_password", json_name: "noPassword", kind: Kind::Bool, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "permType", json_name: "permType", kind: Kind::Enum(10), is_list: false, oneof: None },
Field { number: 2, name: "key", json_name: "key", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 3, name: "range_end", json_name: "rangeEnd", kind: Kind::Bytes, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 2, name: "key", json_name: "key", kind: Kind::Bytes, is_list: false, oneof: None },
Field { number: 3, name: "rev", json_name: "rev", kind: Kind::Int64, is_list: false, oneof: None },
Field { number: 4, name: "lease", json_name: "lease", kind: Kind::Int64, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "key", json_name: "key", kind: Kind::String, is_list: false, oneof: None },
Field { number: 2, name: "value", json_name: "value", kind: Kind::Message(96), is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "containing_type", json_name: "containingType", kind: Kind::String, is_list: false, oneof: None },
Field { number: 2, name: "extension_number", json_name: "extensionNumber", kind: Kind::Int32, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "file_descriptor_proto", json_name: "fileDescriptorProto", kind: Kind::Bytes, is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "base_type_name", json_name: "baseTypeName", kind: Kind::String, is_list: false, oneof: None },
Field { number: 2, name: "extension_number", json_name: "extensionNumber", kind: Kind::Int32, is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "service", json_name: "service", kind: Kind::Message(128), is_list: true, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "error_code", json_name: "errorCode", kind: Kind::Int32, is_list: false, oneof: None },
Field { number: 2, name: "error_message", json_name: "errorMessage", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "service", json_name: "service", kind: Kind::String, is_list: false, oneof: None },
Field { number: 2, name: "id", json_name: "id", kind: Kind::String, is_list: false, oneof: None },
Field { number: 3, name: "host", json_name: "host", kind: Kind::String, is_list: false, oneof: None },
] },
Message { oneofs: &[], fields: &[
Field { number: 1, name: "name", json_name: "name", kind: Kind::String, is_list: false, oneof: None },
] },
];
static ENUMS: &[&[(i32, &str)]] = &[
&[(0, "NONE"), (1, "ASCEND"), (2, "DESCEND")],
&[(0, "KEY"), (1, "VERSION"), (2, "CREATE"), (3, "MOD"), (4, "VALUE")],
&[(0, "GET"), (1, "ACTIVATE"), (2, "DEACTIVATE")],
&[(0, "NONE"), (1, "NOSPACE"), (2, "CORRUPT")],
&[(0, "VALIDATE"), (1, "ENABLE"), (2, "CANCEL")],
&[(0, "UNKNOWN"), (1, "SERVING"), (2, "NOT_SERVING"), (3, "SERVICE_UNKNOWN")],
&[(0, "EQUAL"), (1, "GREATER"), (2, "LESS"), (3, "NOT_EQUAL")],
&[(0, "VERSION"), (1, "CREATE"), (2, "MOD"), (3, "VALUE"), (4, "LEASE")],
&[(0, "NOPUT"), (1, "NODELETE")],
&[(0, "PUT"), (1, "DELETE")],
&[(0, "READ"), (1, "WRITE"), (2, "READWRITE")],
];
static METHODS: &[(usize, usize)] = &[(0, 1), (0, 2), (3, 4), (5, 6), (7, 8), (9, 10), (11, 12), (13, 14), (15, 16), (17, 18), (19, 20), (21, 22), (23, 24), (25, 26), (27, 28), (29, 30), (31, 32), (33, 34), (35, 36), (37, 38), (39, 40), (41, 42), (43, 44), (45, 46), (47, 48), (49, 50), (51, 52), (53, 54), (55, 56), (57, 58), (59, 60), (61, 62), (63, 64), (65, 66), (67, 68), (69, 70), (71, 72), (73, 74), (75, 76), (77, 78), (79, 80), (81, 82), (83, 84), (85, 86), (87, 88), (89, 90), (91, 92), (91, 92), (93, 94), (95, 96), (97, 98), (95, 96), (99, 100), (99, 100), (101, 102), (103, 104)];
