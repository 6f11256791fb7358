//! Bitnami's `healthcheck.sh`: `etcdctl endpoint health` with the member's URL and credentials.

use std::ffi::OsStr;
use std::process::Command;

use config::{Env, Outcome};
use lifecycle::root_password;

pub(super) fn command() -> Result<Command, String> {
    let mut env = Env::of_this_process();
    // Only the server requires this consent.
    let consent = ("ALLOW_NONE_AUTHENTICATION".to_owned(), "yes".to_owned());
    env.env.insert(0, consent);
    let config = match config::read(&[], &env) {
        Outcome::Run(config, _) => config,
        Outcome::Exit(exit) => {
            _ = exit.act();
            return Err("cannot read the member's configuration".to_owned());
        }
    };
    let url = config.urls.advertise_client.first();
    let url = url.ok_or("set ETCD_ADVERTISE_CLIENT_URLS")?;
    let extra = (config.bitnami.as_ref()).map_or(&[][..], |image| &image.health_check_flags);
    let mut command = super::tool("etcdctl");
    command.args(["endpoint", "health"]).args(extra);
    // Variables keep the password out of the process list. etcdctl rejects one beside its flag.
    let mut set = |flag: &str, value: &OsStr| {
        let mut given = extra.iter().filter_map(|word| word.strip_prefix("--"));
        if !given.any(|word| word.split('=').next() == Some(flag)) {
            let name = flag.to_ascii_uppercase().replace('-', "_");
            command.env(format!("ETCDCTL_{name}"), value);
        }
    };
    set("api", "3".as_ref());
    set("endpoints", url.to_string().as_ref());
    if let Some(password) = root_password::read(&config)? {
        set("user", "root".as_ref());
        set("password", password.as_ref());
    }
    if url.is_tls() {
        let tls = &config.client_tls;
        if let (Some(cert), Some(key)) = (&tls.cert_file, &tls.key_file) {
            set("cert", cert.as_ref());
            set("key", key.as_ref());
        }
        match tls.trusted_ca_file.as_ref().filter(|_| !tls.auto_tls) {
            Some(ca) => set("cacert", ca.as_ref()),
            // As in Bitnami's script: the member has no CA to verify its own certificate with.
            None => set("insecure-skip-tls-verify", "true".as_ref()),
        }
    }
    Ok(command)
}
