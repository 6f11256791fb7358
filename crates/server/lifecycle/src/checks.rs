//! The startup checks of a member. A start stops at the first failure; `check-config` reports all.
//!
//! To add a check, add a row to [`CHECKS`]. It must not write to disk or contact another member.

use api::Traces;
use auth::TokenKind;
use config::Config;
use member::roster::Roster;
use services::OptionError;

use super::{StartError, backups, root_password, service_discovery, settings};

/// The values that the checks have loaded. The field of a failed check keeps its default.
#[derive(Default)]
pub(super) struct Checked {
    pub file_limit: u64,
    pub tokens: Option<TokenKind>,
    pub root_password: Option<String>,
    pub services: Option<services::Settings>,
    pub backups: Option<member::backups::Settings>,
    pub roster: Option<Roster>,
    pub traces: Option<Traces>,
    pub managed: Option<std::sync::Arc<member::certificates::managed::Managed>>,
}

pub(super) struct Failure {
    /// The error that startup returns.
    pub error: StartError,
    /// The option at fault, so that `check-config` can show its line in the file.
    pub option: Option<OptionError>,
}

type Check = fn(&Config, &mut Checked) -> Result<(), Failure>;

pub(super) const CHECKS: &[Check] = &[
    |_, _| Ok(machine::kernel::check().map_err(StartError::System)?),
    |_, checked| {
        checked.file_limit = settings::file_limit().map_err(StartError::System)?;
        Ok(())
    },
    |config, checked| {
        let tokens = TokenKind::read(&config.auth.token, config.auth.token_ttl_s);
        checked.tokens = Some(tokens.map_err(blame("auth-token", StartError::Config))?);
        Ok(())
    },
    |config, checked| {
        checked.root_password = root_password::read(config).map_err(StartError::Config)?;
        Ok(())
    },
    |config, checked| {
        checked.services = service_discovery::settings(config)?;
        Ok(())
    },
    |config, checked| {
        checked.managed = super::managed::open(config)?;
        if checked.managed.is_some() {
            // Root logs in with its certificate. It still gets a random password, because a user
            // that is created without one can never be given one.
            checked.root_password.get_or_insert_with(ca::secret);
        }
        Ok(())
    },
    |config, checked| {
        checked.backups = backups::settings(config)?;
        Ok(())
    },
    |config, checked| {
        let roster = Roster::new(config, checked.root_password.is_some());
        checked.roster = roster.map_err(|(option, why)| OptionError(option, why))?;
        super::startup::secret_keys(config)?;
        Ok(())
    },
    |config, checked| {
        let failure = blame("distributed-tracing-address", StartError::System);
        checked.traces = Traces::start(&config.tracing).map_err(failure)?;
        Ok(())
    },
];

fn blame(option: &'static str, kind: fn(String) -> StartError) -> impl Fn(String) -> Failure {
    move |why| Failure {
        error: kind(why.clone()),
        option: Some(OptionError(option, why)),
    }
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        let option = None;
        Failure { error, option }
    }
}

impl From<OptionError> for Failure {
    fn from(invalid: OptionError) -> Self {
        Failure {
            error: StartError::Config(invalid.to_string()),
            option: Some(invalid),
        }
    }
}
