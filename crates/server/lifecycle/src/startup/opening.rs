//! Executes the requests of [`Startup`] until the member may run.

use std::cell::OnceCell;
use std::thread;
use std::time::{Duration, Instant};

use cluster::startup::{
    self, Beginning, Effect, Input, Mark, OpenFailure, Output, Partner, PriorMembership, Request,
    Startup,
};
use cluster::state::{Cause, Reason};
use cluster::{Applicant, WaitingMember};
use futures_util::future::LocalBoxFuture;
use member::cluster::addresses;
use member::notices::Topic;
use member::peer::Waiting;
use replica::boot::Booted;
use state::extent::Extent;
use state::membership::{Member, Witness};
use storage::datadir::{DataDir, Permissions};
use storage::fault::Fault;
use tokio::sync::watch;

use super::auto::Outcome;
use super::{Guard, Opened, Starter, effects};
use crate::bootstrap::{self, Bootstrapped};
use crate::recover::{Objection, WitnessCheck};
use crate::repair::Opener;
use crate::start::no_thread;
use crate::{StartError, data_dir, installation, settings};

/// Time limit per URL for a request of this process to itself.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(2);

/// The startup state machine, and the resources that its requests have produced.
struct Opening<'a> {
    starter: &'a Starter<'a>,
    machine: Startup,
    waiting: &'a Waiting,
    /// Kept between requests, so that connections survive.
    peer_server: Option<LocalBoxFuture<'a, ()>>,
    beginning: Option<Bootstrapped>,
    is_forming: bool,
    opener: Option<Opener<'a>>,
    data: Option<Result<Booted, Fault>>,
    repaired: Vec<Fault>,
    witness_check: Option<WitnessCheck>,
    /// Read once, when the member begins to wait beside a restore.
    extent: OnceCell<Option<Extent>>,
}

impl Starter<'_> {
    /// Finds the member's identity, and opens or creates its data.
    pub(crate) fn open(&self) -> Result<Opened, StartError> {
        let waiting = &self.waiting();
        let working = &watch::Sender::new(());
        let opening = Opening {
            starter: self,
            machine: Startup::new(self.options()),
            waiting,
            peer_server: None,
            beginning: None,
            is_forming: false,
            opener: None,
            data: None,
            repaired: Vec::new(),
            witness_check: None,
            extent: OnceCell::new(),
        };

        thread::scope(|scope| {
            let _working = working.subscribe();
            opening.run(|has_auth| {
                let thread = thread::Builder::new().name("startup".to_owned());
                thread
                    .spawn_scoped(scope, self.probe_server(waiting, working, has_auth))
                    .map(drop)
                    .map_err(no_thread)
            })
        })
    }
}

impl<'a> Opening<'a> {
    /// Calls `serve_probes` at the first wait, with whether authentication is enabled.
    fn run(
        mut self,
        serve_probes: impl FnOnce(bool) -> Result<(), StartError>,
    ) -> Result<Opened, StartError> {
        let Starter {
            config,
            peer_client,
            control,
            ..
        } = *self.starter;
        let begun = Instant::now();
        let mut serve_probes = Some(serve_probes);
        let mut input = Input::Start;

        loop {
            let Output { effects, request } =
                self.machine
                    .step(begun.elapsed(), super::markers(config), input);
            for effect in effects {
                self.perform(effect)?;
            }

            let is_repair = matches!(request, Request::Repair);
            let waits = is_repair || control.state.cause().is_some();
            if let Some(serve) = serve_probes.take_if(|_| waits) {
                let has_auth = |booted: &Booted| booted.apply.published().view.auth().is_enabled();
                // Corrupt data cannot show that authentication is disabled.
                serve(is_repair || self.booted().is_some_and(has_auth))?;
            }

            let me = self.machine.identity().member_id;
            input = match request {
                Request::Identify { is_automatic } => {
                    Input::Identified(self.identify(is_automatic)?)
                }
                Request::Open(prior) => self.open(prior)?,
                Request::Repair => self.repair()?,
                Request::Force { retires_witness } => self.force(retires_witness)?,
                Request::Survey(search) => {
                    let is_waiting = self.machine.waiting_process().is_some();
                    let survey = super::survey(peer_client, me, search, is_waiting);
                    Input::Surveyed(self.serving(survey)?)
                }
                Request::Locate(urls) => Input::Located(self.leads_here(urls)?),
                Request::WatchPartner => Input::Partner(self.watch_partner()?),
                Request::WatchOriginal => {
                    let witness = self.witness().expect("the machine has seen one");
                    let is_active =
                        self.serving(WitnessCheck::finds_original(config, &witness, me))?;
                    Input::Original { is_active }
                }
                Request::Pause(time) => {
                    self.serving(async { tokio::time::sleep(time).await })?;
                    Input::Resumed
                }
                Request::Run { guard, may_be_copy } => return Ok(self.finish(*guard, may_be_copy)),
                Request::Stop(cause) => return Err(self.error(cause)),
            };
        }
    }

    fn booted(&self) -> Option<&Booted> {
        self.data.as_ref()?.as_ref().ok()
    }

    fn witness(&self) -> Option<Witness> {
        self.booted()?.witness.clone()
    }

    fn opener(&self) -> &Opener<'a> {
        self.opener
            .as_ref()
            .expect("an attempt to open the data comes first")
    }

    fn perform(&self, effect: Effect) -> Result<(), StartError> {
        let starter = self.starter;
        match effect {
            // A fence that stayed would stop this member at its next start.
            Effect::Mark(mark @ Mark::Unfence) => {
                data_dir::store(starter.config, &mark)
                    .map_err(|why| StartError::Data(Cause::new(Reason::DiskFailed, why)))?;
            }
            Effect::Mark(mark) => {
                // If the data is open, this process already holds the lock.
                let lock = self.data.is_none().then(|| {
                    DataDir::acquire(starter.disk.clone(), starter.layout(), Permissions::Warn)
                });
                if let Ok(_lock) = lock.transpose() {
                    effects::store(&starter.layout(), &mark);
                }
            }
            Effect::Wait(cause) => effects::set_wait(starter.config, &starter.control.state, cause),
            Effect::Report(notice) => effects::report(starter.config, starter.notices, notice),
            // Only a running member reports its neighbors.
            Effect::Neighbors(_) => {}
        }
        Ok(())
    }

    fn waiting_member(&self) -> Option<WaitingMember> {
        let process = self.machine.waiting_process()?.clone();
        let read = || Extent::read(&self.starter.disk, &self.starter.layout()).ok();
        Some(WaitingMember {
            process,
            revision_max: self.extent.get_or_init(read).map(|extent| extent.revision),
        })
    }

    /// Serves the peer port during `work`, because the other members may be probing this one too.
    fn serving<T>(&mut self, work: impl Future<Output = T>) -> Result<T, StartError> {
        let Starter {
            config,
            peer_client,
            ports,
            control,
            ..
        } = *self.starter;
        let waiting = self.waiting;
        let me = self.machine.identity();
        let process = self.waiting_member();
        {
            let mut state = waiting.state();
            state.cluster_id = me.cluster_id;
            state.process = process;
            state.applicant = self.machine.is_empty().then(|| Applicant {
                id: me.member_id,
                peer_urls: installation::peer_urls(config),
                ..Applicant::default()
            });
        }

        let server = self
            .peer_server
            .get_or_insert_with(|| Box::pin(waiting.serve_peers(ports, peer_client)));
        control.unless_stopped(ports.runtime(), async {
            tokio::select! {
                biased;
                done = work => done,
                () = server => unreachable!("it serves until it is dropped"),
            }
        })
    }

    fn identify(&mut self, is_automatic: bool) -> Result<Beginning, StartError> {
        let starter = self.starter;
        let auto = starter.auto.as_ref().filter(|_| is_automatic);
        let outcome = auto.map(|auto| auto.resolve(starter)).transpose()?;
        self.is_forming = matches!(outcome, Some(Outcome::New(_) | Outcome::Restored));
        let is_vetted = !matches!(outcome, None | Some(Outcome::Stored));

        let beginning = match outcome {
            Some(Outcome::New(beginning) | Outcome::Added(beginning)) => beginning,
            Some(_) if !super::markers(starter.config).has_member => {
                let dir = starter.config.data_dir.display();
                let detail = format!("{dir} was emptied during startup; start again");
                return Err(StartError::Data(Cause::new(Reason::DataUnusable, detail)));
            }
            _ => {
                let begin = bootstrap::begin(starter.config, &*starter.disk, starter.peer_client);
                starter.control.unless_stopped(starter.runtime, begin)??
            }
        };

        let beginning = self.beginning.insert(beginning);
        Ok(Beginning {
            identity: beginning.identity,
            members: [&beginning.founders[..], &beginning.remotes[..]].concat(),
            is_vetted,
        })
    }

    fn open(&mut self, prior: PriorMembership) -> Result<Input, StartError> {
        let starter = self.starter;
        let beginning = self.beginning.as_ref().expect("the member is identified");
        let mut params = settings::boot_params(starter.config, beginning, starter.memory);
        params.past = prior;
        self.opener = Some(Opener {
            config: starter.config,
            params,
            disk: starter.disk.clone(),
            peer_client: starter.peer_client,
            ports: starter.ports,
            control: starter.control,
        });
        self.reopen()
    }

    fn reopen(&mut self) -> Result<Input, StartError> {
        // This releases the lock of the directory.
        self.data = None;
        self.peer_server = None;

        let mut repaired = Vec::new();
        let data = self.opener().open(&mut repaired)?;
        self.repaired.extend(repaired);
        let outcome = match &data {
            Ok(booted) => Ok((
                Box::new(booted.stored()),
                effects::circumstances(self.starter.config),
            )),
            Err(fault) => Err(OpenFailure::new(
                fault.clone(),
                self.opener().can_repair(fault),
            )),
        };
        self.data = Some(data);
        Ok(Input::Opened(outcome))
    }

    fn repair(&mut self) -> Result<Input, StartError> {
        let corruption = self
            .data
            .take()
            .and_then(Result::err)
            .expect("opening has failed");
        if !self.opener().copy_store(&corruption)? {
            let mut cause = Cause::from(corruption);
            cause.detail = format!(
                "{}. No other member has supplied a copy. If they are down, start them first, and \
                 then this member: it repairs itself",
                cause.detail.trim_end_matches('.')
            );
            return Ok(Input::Opened(Err(OpenFailure::Final(cause))));
        }
        self.repaired.push(corruption);
        self.reopen()
    }

    fn force(&mut self, retires_witness: bool) -> Result<Input, StartError> {
        let is_backup = self.booted().is_none();
        if let Some(witness) = self.witness() {
            self.drop_witness(&witness, retires_witness)?;
        }
        self.starter.notices.report(
            Topic::FORCE,
            "--force-new-cluster removes all other members; remove the flag from the options now",
            "",
        );

        self.opener
            .as_mut()
            .expect("the data was opened")
            .params
            .force_new_cluster = true;
        let input = self.reopen()?;
        if let Some(booted) = self.booted().filter(|_| is_backup)
            && let Some(old) = booted.apply.published().view.members().witness()
        {
            tracing::warn!("{}", WitnessCheck::not_retired(old, "this is a backup"));
        }
        Ok(input)
    }

    /// A copy of the member must not retire the witness, because the original cluster may still use it.
    fn drop_witness(&self, witness: &Witness, retires: bool) -> Result<(), StartError> {
        let Starter {
            config,
            ports,
            control,
            ..
        } = *self.starter;
        if let (Some(check), Some(booted)) = (&self.witness_check, self.booted()) {
            let last = data_dir::content(config).stored().map(|own| own.last.index);
            tracing::warn!("{}", check.losses(last.unwrap_or(booted.committed.0)));
        }

        let outcome = match self.witness_check.as_ref().filter(|_| retires) {
            Some(check) => control
                .unless_stopped(ports.runtime(), check.retire(config))?
                .map_err(|why| StartError::Cluster(cannot_force(&why)))?,
            None => WitnessCheck::not_retired(witness, "this member may be a copy"),
        };
        tracing::warn!("{outcome}");
        Ok(())
    }

    fn watch_partner(&mut self) -> Result<Partner, StartError> {
        let witness = self.witness().expect("the machine has seen one");
        let check = WitnessCheck::take(
            self.starter.config,
            &witness,
            self.machine.identity().member_id,
        );
        let outcome = self.serving(check)?;

        let partner = match &outcome {
            Err(Objection::PartnerActive(_) | Objection::Changed) => Partner::Active,
            Err(why @ Objection::Replaced) => Partner::Replaced(cannot_force(why)),
            _ => Partner::Inactive,
        };
        self.witness_check = outcome.inspect_err(|why| tracing::warn!("{why}")).ok();
        Ok(partner)
    }

    fn leads_here(&mut self, urls: Vec<String>) -> Result<bool, StartError> {
        let Starter {
            config,
            peer_client,
            ..
        } = *self.starter;
        let listed = Member {
            peer_urls: Some(urls),
            ..Member::default()
        };
        // A member cannot always reach its own address, as behind NAT.
        if config.names_peer_urls() && addresses::is_advertised(config, &listed) {
            return Ok(true);
        }
        self.serving(peer_client.reaches_itself(listed.peer_urls(), LOCATE_TIMEOUT))
    }

    fn finish(self, guard: startup::Guard, may_be_copy: bool) -> Opened {
        let beginning = self.beginning.expect("the member is identified");
        let mut booted = self.data.and_then(Result::ok).expect("the data is open");
        if may_be_copy && booted.witness.is_some() {
            tracing::warn!(
                "this member is not at its listed peer URL and may be a copy, so it uses the witness \
                 only after it has reached the other member, or with --witness-cold-start"
            );
            booted.replica.suspect_copy();
        }
        addresses::warn_if_outdated(
            self.starter.config,
            beginning.identity.member_id,
            &booted.members,
        );

        Opened {
            beginning,
            booted,
            repaired: self.repaired,
            guard: Guard::new(guard),
            is_forming: self.is_forming,
        }
    }

    fn error(&self, cause: Cause) -> StartError {
        match cause.reason {
            Reason::NothingToForce | Reason::Bootstrap => StartError::Cluster(cause),
            Reason::DataLost if self.data.is_none() && !self.starter.config.bootstrap.existing => {
                StartError::Cluster(cause)
            }
            Reason::Corrupt => {
                self.opener.iter().for_each(Opener::log_lost_member_list);
                StartError::Data(cause)
            }
            _ => StartError::Data(cause),
        }
    }
}

fn cannot_force(why: &Objection) -> Cause {
    Cause::new(Reason::Bootstrap, format!("--force-new-cluster: {why}"))
}
