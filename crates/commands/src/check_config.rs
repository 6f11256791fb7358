//! `quorate check-config`: validates a configuration file without starting a member.

use std::process::ExitCode;

use config::Env;

use crate::unit::Unit;

pub(crate) fn check_config(args: &[String]) -> ExitCode {
    let unit = Unit::find();
    let options = unit.as_ref().map(Unit::options).unwrap_or_default();
    let rehearse = |path: &str, config: &config::Config, report: &mut config::Report| {
        rehearse(
            unit.as_ref().filter(|unit| unit.reads(path)),
            config,
            report,
        );
    };
    config::check(args, &Env::of_this_process(), &options, &rehearse).act()
}

/// Takes the steps of [`serve`] that change nothing.
fn rehearse(unit: Option<&Unit>, config: &config::Config, report: &mut config::Report) {
    if let Some(user) = unit.and_then(Unit::enter) {
        report.warn(format!("checked as {user}, the user of etcd.service"));
    }
    let directories = unit.map(Unit::directories).unwrap_or_default();
    lifecycle::rehearse(config, &directories, report);
}
