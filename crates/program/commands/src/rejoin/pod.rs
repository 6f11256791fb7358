//! `quorate rejoin` in a StatefulSet. It only sets the data aside, because an empty pod joins by itself.

use cli::say;
use cluster::identity::Process;
use config::Config;
use lifecycle::data_dir::{self, Found};
use lifecycle::pod::Hold;

use crate::local::membership::Arguments;
use crate::local::peers::Peers;
use crate::local::surroundings::Surroundings;
use crate::local::texts;

pub(super) fn rejoin(arguments: &Arguments, config: &Config) -> Result<(), String> {
    if data_dir::is_prepared(config) {
        return Err("a recovery has not finished; run `quorate recover` again".to_owned());
    }
    let found = data_dir::inspect(config)?;
    if found.has_data {
        if !arguments.sets_aside {
            return Err(
                "this pod has data; to replace it and keep a copy, add --set-aside".to_owned(),
            );
        }
        check_others(arguments, config, &found)?;
        let _hold = Hold::take(config)?;
        // Check again, because the same command may have stopped another pod meanwhile.
        let (surroundings, target) = check_others(arguments, config, &found)?;
        surroundings.release_backups(config, &target);
        for dir in data_dir::lock(config)?.set_aside()? {
            say!("Moved the old data to {}.", dir.display());
        }
    }
    say!("This pod is empty, and joins by itself. Check it with `quorate status`.");
    Ok(())
}

/// Refuses unless the other pods have a quorum without this one.
fn check_others(
    arguments: &Arguments,
    config: &Config,
    found: &Found,
) -> Result<(Surroundings, Process), String> {
    let surroundings = Surroundings::survey(config, found, &Peers::new(config)?)?;
    let own_urls = texts(&config.urls.advertise_peer);
    let target = surroundings
        .targets(&own_urls)
        .into_iter()
        .find(|cluster| surroundings.works_without(cluster, &own_urls));
    let target = target.ok_or(
        "the other pods have no quorum, so nothing was changed. Wait until they run; if their data \
         is lost, run `quorate recover` in a pod that has data",
    )?;
    let target = target.process();
    surroundings
        .check(&target, arguments.discards_writes)
        .map_err(|why| why.to_string())?;
    Ok((surroundings, target))
}
