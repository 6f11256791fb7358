//! Flags that several commands define or read alike.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches};
use cli::CommandError;
use cli::flags::{self, Given as _};
use services::Prefixes;

pub(crate) fn is_given(given: &ArgMatches, flag: &str) -> bool {
    given
        .value_source(flag)
        .is_some_and(|source| source != ValueSource::DefaultValue)
}

pub(crate) fn services_prefix_flag() -> Arg {
    flags::list(
        "services-prefix",
        "key prefixes of services; registration uses the first",
    )
    .default_value(services::PREFIX)
}

pub(crate) fn services_prefixes(given: &ArgMatches) -> Result<Prefixes, CommandError> {
    let prefixes = Prefixes::parse(&given.list("services-prefix").join(","));
    prefixes.map_err(|why| CommandError::bad_args(format!("--services-prefix: {why}")))
}
