//! The server that holds a witness's record, with direct access to that record.

use crate::cluster::{TIMEOUT, admin};
use crate::programs::{self, Program};
use crate::seaweedfs::SeaweedFs;
use crate::server::{Launch, Server, http, http_get, http_with};
use crate::{grpc, wait};
use proto::etcdserverpb as pb;
use rustix::process::{Pid, Signal, kill_process};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use tempfile::TempDir;

const KEY: &str = "/shop-17";
const FILE: &str = "/buckets/witnesses/shop-17";

enum Backend {
    Etcd(Box<Server>, SocketAddr),
    S3(SeaweedFs),
}

/// A running store, killed when dropped.
pub struct Store {
    backend: Backend,
    dir: TempDir,
}

impl Store {
    /// Starts another Quorate on loopback.
    pub fn quorate() -> Store {
        let program = programs::quorate().expect("the program");
        Store::start(&program, Ipv4Addr::LOCALHOST)
    }

    /// Starts Quorate, etcd or SeaweedFS on a local address, and waits until it serves.
    pub fn start(program: &Program, host: Ipv4Addr) -> Store {
        let dir = tempfile::tempdir().expect("a scratch directory");
        if program.name != "seaweedfs" {
            let [port] = crate::server::free_ports();
            let socket = SocketAddr::from((host, port));
            let urls =
                ["listen", "advertise"].map(|f| format!("--{f}-client-urls=http://{socket}"));
            let server = Launch::new(program).flags(urls).spawn();
            admin::persist(TIMEOUT, || admin::revision(socket)).expect("the store serves");
            let backend = Backend::Etcd(Box::new(server), socket);
            return Store { backend, dir };
        }
        write_users(&dir, "test", "test-secret");
        let weed = SeaweedFs::spawn(program, dir.path(), host, &[]);
        wait::until(TIMEOUT, "SeaweedFS serves", || {
            // The filer creates the bucket. The first write through S3 can take many seconds.
            let put = |at, path| http(at, "PUT", path, "text").is_ok_and(|it| it.status < 300);
            put(weed.filer(), "/buckets/witnesses/other") && put(weed.s3(), "/witnesses/other")
        });
        let backend = Backend::S3(weed);
        let store = Store { backend, dir };
        store.write_credentials("test", "test-secret");
        store
    }

    /// The argument of `quorate witness add`.
    pub fn url(&self) -> String {
        match self.backend {
            Backend::Etcd(_, socket) => format!("etcd://{socket}/shop-17"),
            Backend::S3(_) => "s3://witnesses/shop-17".into(),
        }
    }

    pub fn socket(&self) -> SocketAddr {
        match &self.backend {
            Backend::Etcd(_, socket) => *socket,
            Backend::S3(weed) => weed.s3(),
        }
    }

    /// The flags that a member needs to use this store.
    pub fn flags(&self) -> Vec<String> {
        let file = self.credentials_file();
        let flag = format!("--witness-credentials-file={}", file.display());
        file.exists().then_some(flag).into_iter().collect()
    }

    /// The members' credentials. For etcd, the file exists only if the test writes it.
    pub fn credentials_file(&self) -> PathBuf {
        self.dir.path().join("credentials")
    }

    /// Gives the members these S3 credentials.
    pub fn write_credentials(&self, key: &str, secret: &str) {
        let text = format!(
            "AWS_ENDPOINT_URL=http://{}\nAWS_ACCESS_KEY_ID={key}\nAWS_SECRET_ACCESS_KEY={secret}\n",
            self.socket()
        );
        let partial = self.dir.path().join("partial");
        std::fs::write(&partial, text).expect("a file");
        std::fs::rename(partial, self.credentials_file()).expect("a rename");
    }

    /// Adds an S3 access key, or gives it a new secret. SeaweedFS cannot change its initial key.
    pub fn set_secret(&self, key: &str, secret: &str) {
        write_users(&self.dir, key, secret);
        self.signal(Signal::HUP);
        let header = format!("Authorization: AWS marker-{secret}:AAAA\r\n");
        wait::until(TIMEOUT, "SeaweedFS reloads its users", || {
            let reply = http_with(self.socket(), "GET", "/witnesses/other", &header, "");
            reply.is_ok_and(|reply| !reply.body.contains("InvalidAccessKeyId"))
        });
    }

    pub fn read(&self) -> Option<String> {
        if let Backend::S3(weed) = &self.backend {
            let reply = http_get(weed.filer(), FILE).expect("a response");
            return (reply.status != 404).then_some(reply.body);
        }
        let value = super::get(self.socket(), KEY).expect("a response")?;
        Some(String::from_utf8_lossy(&value).into_owned())
    }

    /// Overwrites the record unconditionally.
    pub fn write(&self, record: &str) {
        match &self.backend {
            Backend::Etcd(_, socket) => admin::put(*socket, KEY, record.into()).expect("a put"),
            Backend::S3(weed) => change_file(weed, "PUT", record),
        }
    }

    pub fn delete(&self) {
        if let Backend::S3(weed) = &self.backend {
            return change_file(weed, "DELETE", "");
        }
        let request = pb::DeleteRangeRequest {
            key: KEY.into(),
            ..Default::default()
        };
        admin::call(self.socket(), grpc::DELETE_RANGE, &request).expect("a deletion")
    }

    /// Raises or ends the NOSPACE alarm of an `etcd://` store, under which it only serves reads.
    pub fn set_read_only(&self, is_read_only: bool) {
        use pb::alarm_request::AlarmAction::{Activate, Deactivate};
        let request = pb::AlarmRequest {
            action: if is_read_only { Activate } else { Deactivate } as i32,
            member_id: 1,
            alarm: pb::AlarmType::Nospace as i32,
        };
        admin::call::<_, pb::AlarmResponse>(self.socket(), grpc::ALARM, &request)
            .expect("an alarm");
    }

    pub fn accepts_writes(&self) -> bool {
        admin::put(self.socket(), "/other", Vec::new()).is_ok()
    }

    /// Stops the process. Requests stay in its sockets, and may take effect after [`Store::resume`].
    pub fn pause(&self) {
        self.signal(Signal::STOP);
    }

    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) {
        let pid = match &self.backend {
            Backend::Etcd(server, _) => server.pid().expect("the store runs"),
            Backend::S3(weed) => weed.pid(),
        };
        let pid = Pid::from_raw(pid as i32).expect("a process ID");
        kill_process(pid, signal).expect("the store runs");
    }
}

fn change_file(weed: &SeaweedFs, method: &str, body: &str) {
    let reply = http(weed.filer(), method, FILE, body).expect("a response");
    assert!(reply.status < 300, "{reply:?}");
}

fn write_users(dir: &TempDir, key: &str, secret: &str) {
    let users = serde_json::json!({ "identities": [{
        "name": key,
        "credentials": [
            { "accessKey": key, "secretKey": secret },
            // Shows an unsigned request which version of this file is in use.
            { "accessKey": format!("marker-{secret}"), "secretKey": secret },
        ],
        "actions": ["Read", "List", "Write"],
    }, { "name": "anonymous", "actions": ["Write"] }] });
    std::fs::write(dir.path().join("users.json"), users.to_string()).expect("a file");
}
