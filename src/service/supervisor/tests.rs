//! Tests the supervisor with real servers. Each test passes the time in as an argument, so no test
//! has to wait for a real timeout.

use harness::{BOUND, wait_until};

use super::*;
use crate::service::stop::Stop;
use crate::service::tasks::Task;
use crate::testing::Network;
use crate::tests::fixtures::{OWN, PEER, loud_warnings};
use crate::threads::stop::drain::BlockingPeer;
use crate::{Config, Envelope, Mailbox, Server};

const HOUR: Duration = Duration::from_hours(1);

/// A service that drains, and a peer whose inbox holds one message.
struct Stage {
    shared: SharedServiceState,
    peer_mailbox: Mailbox,
    _peer: Server,
}

impl Stage {
    fn new(stop: Stop) -> Self {
        let config = Config::local(2);
        let network = Network::new(1);
        let builder = |pid| Server::builder(&config, pid).network(&network).peer_timeout(BOUND);
        let (mailbox, server) = builder(OWN).start().unwrap();
        let (peer_mailbox, peer) = builder(PEER).inbox_capacity(1).start().unwrap();
        server.drainer().begin(None);
        Self {
            shared: SharedServiceState::new(mailbox, server, stop, false),
            peer_mailbox,
            _peer: peer,
        }
    }

    fn driver(&self) -> WatchdogDriver<'_> {
        let shared = &self.shared;
        let log = StopLog::begin(shared, None);
        WatchdogDriver { shared, log, stopwatch: Instant::now(), watchdog: Watchdog::new(None) }
    }

    /// Marks the service as failed, and its `serve` as returned. The closure of `run` then counts
    /// as saving its state until the returned guard is dropped.
    fn fail_and_save(&self) -> impl Sized {
        self.shared.has_failed.store(true, Ordering::SeqCst);
        self.shared.handle_serve_returned();
        self.shared.tasks.enter(Task::of_caller(TaskKind::Closure))
    }
}

/// Polls the driver for at most `limit`, and returns the first alarm with the elapsed time.
fn next_alarm(driver: &mut WatchdogDriver, limit: Duration) -> Option<(Duration, WatchdogAlarm)> {
    let began = driver.stopwatch;
    let mut times = (1..).map(|steps| STEP * steps).take_while(|time| *time <= limit);
    times.find_map(|time| Some((time, driver.poll(began + time)?)))
}

#[test]
fn only_a_signal_lets_a_save_outlast_its_minute() {
    for (stop, expected) in [(Stop::new(), Some(WatchdogAlarm::Stuck)), (Stop::signalled(), None)] {
        let stage = Stage::new(stop);
        let _saving = stage.fail_and_save();
        let driver = &mut stage.driver();
        std::assert_matches!(next_alarm(driver, HOUR), Some((_, WatchdogAlarm::GiveUp(_))));
        let alarm = next_alarm(driver, Duration::from_secs(90));
        assert_eq!(alarm.map(|(_, alarm)| alarm), expected);
    }
}

#[test]
fn a_suspension_of_the_process_counts_as_two_steps() {
    let stage = Stage::new(Stop::new());
    let _saving = stage.fail_and_save();
    let driver = &mut stage.driver();
    assert_eq!(next_alarm(driver, STEP), None);
    assert_eq!(driver.poll(driver.stopwatch + HOUR), None);
    let (time, _) = next_alarm(driver, HOUR).unwrap();
    assert_eq!(time, NO_PROGRESS_TIMEOUT - 2 * STEP);
}

#[test]
fn code_that_outlives_its_server_gets_only_the_time_of_a_failed_service() {
    let stage = Stage::new(Stop::new());
    let _running = stage.shared.tasks.enter(Task::of_caller(TaskKind::Closure));
    let driver = &mut stage.driver();
    assert_eq!(next_alarm(driver, NO_PROGRESS_TIMEOUT * 2), None);

    stage.shared.server.begin_shutdown();
    assert!(!stage.shared.server.is_running_after(BOUND));
    let gives_up = WatchdogAlarm::GiveUp(GiveUpCause::CodeAfterFailure(NO_PROGRESS_TIMEOUT));
    assert_eq!(next_alarm(driver, HOUR), Some((NO_PROGRESS_TIMEOUT, gives_up)));
}

#[test]
fn a_stop_warns_once_of_a_running_peer_that_takes_nothing_and_then_delivers() {
    let warnings = loud_warnings(|| {
        let stage = Stage::new(Stop::new());
        let SharedServiceState { mailbox, server, .. } = &stage.shared;
        for text in ["this fills the inbox", "result"] {
            mailbox.outbox.send(Envelope::to(PEER, text)).unwrap();
        }
        server.begin_shutdown();
        let blocking_peers = || server.drainer().watch(Duration::ZERO).unwrap().blocking_peers;
        wait_until(|| stage.peer_mailbox.inbox.len() == 1);
        wait_until(|| blocking_peers().iter().any(BlockingPeer::is_running));

        let mut driver = stage.driver();
        let end = driver.stopwatch + Duration::from_secs(150);
        while driver.stopwatch < end {
            driver.step(driver.stopwatch + STEP);
        }
        stage.peer_mailbox.inbox.recv().unwrap();
        stage.shared.shut_down().unwrap();
    });

    let of_stop = Vec::from_iter(warnings.iter().filter(|line| line.contains("in its stop")));
    let [warning] = of_stop[..] else { panic!("{warnings:#?}") };
    for part in ["peer 2", "no message for 60 s", "deadlock", "`Service::stop_timeout`"] {
        assert!(warning.contains(part), "{warning}");
    }
}
