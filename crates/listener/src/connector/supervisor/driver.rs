//! Carries out the [`Supervisor`]'s decisions on a session and a [`Program`].

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::process::ExitStatus;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::mpsc::Receiver;
use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep, interval, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::fitness::Fitness;
use super::machine::{StopReason, Supervisor, SupervisorAction};
use super::role::RoleClient;
use crate::command_exit::describe_exit;
use crate::connector::dial::{ConfiguredNode, DialContext};
use crate::connector::failure::StreamFailure;
use crate::connector::login::Login;
use crate::connector::relay::{SessionRelay, close_with};
use crate::connector::secrets::PasswordFiles;
use crate::connector::session::CONNECTOR_STOPPED;
use crate::connector::status::CommandStage;
use crate::connector::suspend::SuspendMeter;
use crate::guard::LogLimit;
use crate::system::{Program, ProgramEvent};
use crate::timers::{DRAIN_LIMIT, SUSPEND_CHECK_INTERVAL};
use crate::wire::Transport;
use crate::xmpp::Domain;

/// How often a command that is not running is checked.
const COMMAND_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// An authenticated connection for the command's domain.
pub(in crate::connector) type CommandConnection = (Transport, Login);

pub(in crate::connector) struct SupervisorDriver {
    supervisor: Supervisor,
    program: Box<dyn Program>,
    domain: Domain,
    dial_context: Arc<DialContext>,
    files: Arc<PasswordFiles>,
    fitness: Fitness,
    candidates: Receiver<CommandConnection>,
    /// A new connection, held until the rest of the command's previous one has been read.
    waiting: Option<CommandConnection>,
    relay: Option<SessionRelay>,
    token: Option<String>,
    /// Passes from one instance to the next.
    has_ping_history: bool,
    last_node: Option<(Arc<ConfiguredNode>, SocketAddr)>,
    /// Keeps the command's socket open while the command shuts down.
    discarding: Option<AbortOnDropHandle<()>>,
    releasing: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    keeping_role: Option<AbortOnDropHandle<Infallible>>,
    /// The latest result of [`Program::check_signals`].
    signal_error: Option<io::Error>,
    has_logged_survivor: bool,
    /// The status of the first process, to be logged when the others are gone too.
    exit_status: Option<ExitStatus>,
    /// The instance has ended, so an exit of the command is expected.
    is_stopping: bool,
    is_shutting_down: bool,
    refusal_log: LogLimit,
    suspends: SuspendMeter,
    ticks: Interval,
    check_ticks: Interval,
}

impl SupervisorDriver {
    pub(in crate::connector) fn new(
        (domain, program): (Domain, Box<dyn Program>),
        dial_context: Arc<DialContext>,
        files: Arc<PasswordFiles>,
        candidates: Receiver<CommandConnection>,
    ) -> Self {
        let [ticks, check_ticks] = [SUSPEND_CHECK_INTERVAL, COMMAND_CHECK_INTERVAL].map(|period| {
            let mut ticks = interval(period);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            ticks
        });
        Self {
            supervisor: Supervisor::new(dial_context.timeout, Instant::now()),
            program,
            fitness: Fitness::new(domain.clone(), dial_context.status.clone()),
            domain,
            dial_context,
            files,
            candidates,
            waiting: None,
            relay: None,
            token: None,
            has_ping_history: false,
            last_node: None,
            discarding: None,
            releasing: None,
            keeping_role: None,
            signal_error: None,
            has_logged_survivor: false,
            exit_status: None,
            is_stopping: false,
            is_shutting_down: false,
            refusal_log: LogLimit::default(),
            suspends: SuspendMeter::new(),
            ticks,
            check_ticks,
        }
    }

    /// Runs until `stop` is cancelled and the command is gone.
    pub(in crate::connector) async fn run(mut self, stop: &CancellationToken) {
        let (mut own, mut relay) = (pin!(sleep(Duration::ZERO)), pin!(sleep(Duration::ZERO)));
        self.check_command();
        let running = poll_fn(|cx| self.poll(cx, own.as_mut(), relay.as_mut()));
        stop.run_until_cancelled(running).await;
        self.is_shutting_down = true;
        // The command may have changed its user since the last tick.
        if self.supervisor.is_running() {
            self.check_signals();
        }
        self.supervisor.shut_down(Instant::now());
        poll_fn(|cx| self.poll(cx, own.as_mut(), relay.as_mut())).await;
    }

    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        mut timer: Pin<&mut Sleep>,
        mut relay_timer: Pin<&mut Sleep>,
    ) -> Poll<()> {
        loop {
            while let Poll::Ready(event) = self.program.poll_event(cx) {
                self.program_event(event);
            }
            while self.supervisor.is_running() && self.ticks.poll_tick(cx).is_ready() {
                self.check_signals();
            }
            while self.check_ticks.poll_tick(cx).is_ready() {
                self.check_command();
            }
            if let Some(duration) = self.suspends.take() {
                self.supervisor.suspended(duration);
            }
            self.poll_relay(cx, relay_timer.as_mut());
            if self.poll_candidates(cx) {
                continue;
            }
            if self
                .releasing
                .take_if(|it| it.as_mut().poll(cx).is_ready())
                .is_some()
            {
                self.released();
            }
            self.handle_survivor();
            let kill_at = self.supervisor.watchdog_deadline();
            self.program.guard(self.token.as_deref(), kill_at);
            match self.supervisor.poll(Instant::now()) {
                Some(SupervisorAction::Exit) => return Poll::Ready(()),
                Some(action) => self.act(action),
                None => {
                    let is_running = self.supervisor.is_running();
                    if self.fitness.observe(self.stage(), is_running) {
                        self.report_fitness();
                        continue;
                    }
                    let Some(deadline) = self.supervisor.deadline() else {
                        return Poll::Pending;
                    };
                    if deadline != timer.deadline() {
                        timer.as_mut().reset(deadline);
                    }
                    if timer.as_mut().poll(cx).is_pending() {
                        return Poll::Pending;
                    }
                }
            }
        }
    }

    fn poll_relay(&mut self, cx: &mut Context<'_>, timer: Pin<&mut Sleep>) {
        let Some(relay) = &mut self.relay else {
            return;
        };
        let has_ended = relay.poll(cx, timer).is_ready();
        let (session, now) = (&relay.session, Instant::now());
        if self.token.is_none() {
            self.token = session.token().map(str::to_owned);
        }
        self.fitness.observe_lease(session.lease());
        self.supervisor
            .observe(session.lease(), relay.has_component(), now);
        // A session without an instance only waits to bounce the command's backlog.
        if has_ended || !session.is_active() {
            self.close_relay(now);
        }
    }

    fn close_relay(&mut self, now: Instant) {
        if let Some(relay) = self.relay.take() {
            self.has_ping_history = relay.session.has_ping_history();
            let failure = relay.session.failure();
            let is_planned = failure.is_some_and(StreamFailure::is_planned);
            let is_expected = self.is_stopping || self.is_shutting_down;
            self.log_end(
                failure.filter(|_| !is_expected),
                relay.session.undelivered(),
            );
            let failure = failure.filter(|_| !is_expected);
            self.fitness.instance_ended(failure, self.token.is_some());
            self.supervisor.instance_ended(is_planned, now);
            (self.is_stopping, self.last_node) = (true, relay.last_node());
            self.discarding = Some(AbortOnDropHandle::new(tokio::spawn(relay.discard_input())));
        }
    }

    fn stage(&self) -> CommandStage {
        let is_registered = self.token.is_some() && self.supervisor.is_open();
        match &self.relay {
            Some(relay) if is_registered && relay.has_component() => CommandStage::Connected,
            Some(_) if is_registered && self.supervisor.is_running() => CommandStage::Started,
            Some(_) if is_registered => CommandStage::Standby,
            _ => CommandStage::Unregistered,
        }
    }

    /// Also passes the result, and that of the checks of the nodes, to the session.
    fn check_command(&mut self) {
        if !self.supervisor.is_running() {
            let result = self.program.check();
            self.supervisor.set_usable(result.is_ok(), Instant::now());
            self.fitness.checked(result);
        }
        self.report_fitness();
    }

    fn report_fitness(&mut self) {
        if let Some(relay) = &mut self.relay {
            let unfitness = self.dial_context.status.lock().unfitness();
            relay.session.set_unfitness(unfitness);
        }
    }

    fn check_signals(&mut self) {
        self.signal_error = self.program.check_signals().err();
        self.supervisor.set_unkillable(self.signal_error.is_some());
    }

    /// Keeps the role for a command that does not stop, and logs that once.
    fn handle_survivor(&mut self) {
        if !self.supervisor.must_extend_lease() {
            self.keeping_role = None;
        } else if self.keeping_role.is_none() {
            let task = self.role_client().map(|it| tokio::spawn(it.keep()));
            self.keeping_role = task.map(AbortOnDropHandle::new);
        }
        if !self.supervisor.has_survivor(Instant::now()) {
            return;
        }
        // Many components exit when they lose their connection.
        self.discarding = None;
        if !std::mem::replace(&mut self.has_logged_survivor, true) {
            let error = self.signal_error.as_ref().map(ToString::to_string);
            tracing::error!(
                event = "command_kill_failed",
                domain = %self.domain,
                error = %error.as_deref().unwrap_or("it has not exited after SIGKILL"),
                "Cannot kill the command: keeping the role until it exits"
            );
        }
    }

    fn role_client(&self) -> Option<RoleClient> {
        let token = self.token.clone()?;
        Some(RoleClient::new(
            Arc::clone(&self.dial_context.nodes),
            self.last_node.as_ref(),
            &self.domain,
            (self.files.secrets(), token),
        ))
    }

    /// True if a connection was attached.
    fn poll_candidates(&mut self, cx: &mut Context<'_>) -> bool {
        while let Poll::Ready(Some(candidate)) = self.candidates.poll_recv(cx) {
            if let Some(older) = self.waiting.replace(candidate) {
                self.refuse(older, "Replaced by new connection");
            }
        }
        let Some(candidate) = self.waiting.take() else {
            return false;
        };
        let is_expected = self.supervisor.expects_connection();
        match self.relay.as_mut().filter(|_| is_expected) {
            Some(relay) if relay.session.awaits_component() => {
                relay.attach(candidate.0, &candidate.1);
                self.fitness.connected();
                tracing::info!(event = "command_connected", domain = %self.domain, "Command connected");
                return true;
            }
            Some(relay) if relay.is_component_hung_up() || relay.session.is_resetting() => {
                self.waiting = Some(candidate);
            }
            Some(_) => self.refuse(candidate, "The connector's command is already connected"),
            None => self.refuse(candidate, "The connector's command is not running"),
        }
        false
    }

    fn refuse(&self, (transport, _): CommandConnection, reason: &str) {
        if !self.is_stopping
            && let Some(suppressed) = self.refusal_log.admit()
        {
            tracing::warn!(
                event = "connector_refused",
                domain = %self.domain, %reason, suppressed,
                "Refused a component"
            );
        }
        let mut bytes = StreamFailure::new("conflict", reason).to_xml();
        bytes.extend_from_slice(b"</stream:stream>");
        close_with(transport, bytes);
    }

    fn program_event(&mut self, event: ProgramEvent) {
        let now = Instant::now();
        let ProgramEvent::Exited(status) = event else {
            if let Some(status) = self.exit_status.take() {
                tracing::info!(event = "command_stopped", domain = %self.domain, %status, "Command stopped");
            }
            return self.supervisor.command_gone(now);
        };
        self.supervisor.command_exited(now);
        self.check_signals();
        if self.signal_error.is_none() {
            self.explain(&describe_exit(status));
        }
        if self.is_stopping || self.signal_error.is_some() {
            self.exit_status = Some(status);
            return;
        }
        tracing::warn!(
            event = "command_exited",
            domain = %self.domain, %status,
            "The command has exited: giving up the role"
        );
        self.fitness.exited(status);
    }

    fn released(&mut self) {
        self.supervisor.released(Instant::now());
        self.check_command();
        if self.token.take().is_some() && !self.is_shutting_down && self.fitness.is_usable() {
            tracing::info!(
                event = "command_backoff",
                domain = %self.domain, delay_ms = self.supervisor.pause().as_millis(),
                "Registering again after a pause"
            );
        }
    }

    fn act(&mut self, action: SupervisorAction) {
        let (domain, now) = (&self.domain, Instant::now());
        match action {
            SupervisorAction::Register => {
                let relay = self.relay.insert(SessionRelay::for_command(
                    domain.clone(),
                    Arc::clone(&self.files),
                    Arc::clone(&self.dial_context),
                ));
                relay.session.inherit(self.has_ping_history);
                (self.is_stopping, self.has_logged_survivor) = (false, false);
                self.check_command();
            }
            SupervisorAction::Start => match self.program.start() {
                Ok(pid) => {
                    tracing::info!(event = "command_started", %domain, pid, "Command started");
                    self.fitness.started();
                }
                Err(error) => {
                    tracing::error!(
                        event = "command_start_failed",
                        %domain, %error,
                        "Cannot start the command: giving up the role"
                    );
                    self.explain(&format!("its command cannot be started: {error}"));
                    self.fitness.start_failed(&error);
                    self.supervisor.command_gone(now);
                }
            },
            SupervisorAction::Drain => {
                tracing::info!(event = "command_draining", %domain, "Draining the instance");
                self.explain(CONNECTOR_STOPPED);
                if let Some(relay) = &mut self.relay {
                    relay.session.drain(DRAIN_LIMIT, now);
                }
            }
            SupervisorAction::End(reason) => {
                self.log_reason(reason);
                self.explain(match reason {
                    StopReason::Exited => "its command exited",
                    StopReason::NotConnected => "its command did not connect within --timeout",
                    StopReason::LeaseEnds => "its connector could not renew its lease",
                    StopReason::CannotStart => "its command cannot be started",
                    StopReason::Shutdown => CONNECTOR_STOPPED,
                });
                if reason == StopReason::NotConnected {
                    self.fitness.timed_out();
                }
                self.is_stopping = true;
                if let Some(relay) = &mut self.relay {
                    relay.session.finish(now);
                }
            }
            SupervisorAction::Abandon => {
                self.log_reason(StopReason::LeaseEnds);
                self.close_relay(now);
            }
            SupervisorAction::Terminate => {
                self.program.terminate();
                self.check_signals();
            }
            SupervisorAction::Kill => {
                if !self.supervisor.has_survivor(now) {
                    tracing::warn!(
                        event = "command_killed",
                        %domain,
                        "The command has not exited after SIGTERM: sending SIGKILL"
                    );
                }
                self.program.kill();
                self.check_signals();
            }
            SupervisorAction::Release => {
                self.discarding = None;
                match self.role_client() {
                    Some(client) => self.releasing = Some(Box::pin(client.release())),
                    None => self.released(),
                }
            }
            SupervisorAction::Exit => {}
        }
    }

    fn explain(&mut self, why: &str) {
        if let Some(relay) = &mut self.relay {
            relay.session.explain(why);
        }
    }

    fn log_reason(&self, reason: StopReason) {
        let domain = &self.domain;
        match reason {
            StopReason::NotConnected => tracing::warn!(
                event = "command_not_connected",
                %domain, seconds = self.dial_context.timeout.as_secs(),
                "The command has not connected within --timeout: giving up the role"
            ),
            StopReason::LeaseEnds => tracing::warn!(
                event = "command_cut_off",
                %domain,
                "Cut off from the cluster: stopping the command before a standby is promoted"
            ),
            StopReason::Exited | StopReason::CannotStart | StopReason::Shutdown => {}
        }
    }

    fn log_end(&self, failure: Option<&StreamFailure>, undelivered: usize) {
        let reason = match failure {
            Some(failure) => failure.to_string(),
            None if undelivered > 0 => "the command was stopped".to_owned(),
            None => return,
        };
        // Without a token it was a refusal, which repeats while another copy has the name.
        if self.token.is_some() || self.refusal_log.admit().is_some() {
            tracing::warn!(
                event = "command_instance_ended",
                domain = %self.domain, %reason, undelivered,
                "The command's instance was refused or has ended"
            );
        }
    }
}
