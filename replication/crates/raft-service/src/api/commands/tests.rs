//! Overloads the real admission of commands in virtual time, in front of a cluster that applies one
//! command at a time.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use axum::body::Body;
use bytes::Bytes;
use crossbeam_channel::Receiver;
use http_body_util::BodyExt;
use raft_replica::prometheus::prometheus_client::metrics::gauge::Gauge;
use raft_replica::prometheus::prometheus_client::registry::Registry;
use raft_replica::{CheckError, Event, ExitReport, LogPosition, PendingRead};
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until, timeout};

use super::*;
use crate::api::response_budget::BUDGET_BYTES;
use crate::backend::{Evaluation, Submitted};
use crate::failure::Code;
use crate::format::Format;

const SECOND: Duration = Duration::from_secs(1);

/// Applies each submitted command, whether or not its client still waits.
struct FakeBackend {
    time_per_command: Duration,
    response_bytes: usize,
    busy_until: Mutex<Instant>,
    submitted: AtomicUsize,
}

struct Server {
    commands: Commands,
    cluster: Arc<FakeBackend>,
    undelivered_bytes: Gauge,
}

impl Server {
    fn start(time_per_command: Duration, response_bytes: usize) -> Arc<Self> {
        let cluster = Arc::new(FakeBackend {
            time_per_command,
            response_bytes,
            busy_until: Instant::now().into(),
            submitted: AtomicUsize::new(0),
        });
        let undelivered_bytes = Gauge::default();
        let responses = ResponseBudget::new(undelivered_bytes.clone());
        let commands = Commands::new(cluster.clone(), Pool::in_virtual_time(), responses);
        Arc::new(Self { commands, cluster, undelivered_bytes })
    }

    async fn execute(&self) -> Result<Content, Failure> {
        let command = RequestBody { format: Format::Json, bytes: Bytes::new() };
        Ok(self.commands.execute(Caller::ANYONE, None, command).await?.response)
    }

    fn submitted(&self) -> usize {
        self.cluster.submitted.load(Ordering::Relaxed)
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_under_three_times_its_load_answers_every_command_that_it_applies() {
    let time_per_command = Duration::from_millis(30);
    let server = Server::start(time_per_command, 10);
    let mut clients = JoinSet::new();
    for _ in 0..3_000 {
        let server = Arc::clone(&server);
        clients.spawn(async move { server.execute().await });
        sleep(time_per_command / 3).await;
    }

    let mut answered = 0;
    for result in clients.join_all().await {
        match result {
            Ok(_) => answered += 1,
            Err(failure) => assert_eq!((failure.code, failure.applied), (Code::Busy, Applied::No)),
        }
    }
    assert_eq!(answered, server.submitted());
    assert!(answered >= 1_000, "the cluster was idle: it has answered {answered} commands");
}

#[tokio::test(start_paused = true)]
async fn a_line_under_three_times_its_load_delivers_each_response_well_before_its_client_gives_up()
{
    // A line of 100 Mbit/s needs this time for each response.
    let transfer = Duration::from_millis(20);
    let server = Server::start(Duration::from_micros(100), 250_000);
    let line = Arc::new(tokio::sync::Mutex::new(()));
    let mut clients = JoinSet::new();
    for _ in 0..4_500 {
        let server = Arc::clone(&server);
        let line = Arc::clone(&line);
        clients.spawn(async move {
            let begun = Instant::now();
            let content = server.execute().await.ok()?;
            let _turn = line.lock().await;
            sleep(transfer).await;
            Body::from(content).collect().await.expect("the response was dropped");
            Some(begun.elapsed())
        });
        sleep(transfer / 3).await;
    }

    let times: Vec<_> = clients.join_all().await.into_iter().flatten().collect();
    assert!(times.len() >= 1_500, "the line was idle: it has delivered {} responses", times.len());
    let slowest_in_steady_state = times[500..].iter().max().unwrap();
    assert!(*slowest_in_steady_state < 4 * SECOND, "{slowest_in_steady_state:?}");
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_large_responses_takes_bounded_memory_and_loses_none() {
    let server = Server::start(Duration::from_micros(100), 1 << 20);
    let mut clients = JoinSet::new();
    for _ in 0..2_000 {
        let server = Arc::clone(&server);
        clients.spawn(async move {
            let content = server.execute().await?;
            assert!(server.undelivered_bytes.get() <= 2 * BUDGET_BYTES as i64);
            // The line is slow, so the client reads only after a while.
            sleep(SECOND).await;
            Body::from(content).collect().await.expect("the response was dropped");
            Ok::<_, Failure>(())
        });
    }

    let results = clients.join_all().await;
    let delivered = results.iter().filter(|result| result.is_ok()).count();
    assert!(delivered >= 64, "{delivered}");
    assert_eq!(delivered, server.submitted());
    for failure in results.into_iter().filter_map(Result::err) {
        assert_eq!((failure.code, failure.applied), (Code::Busy, Applied::No));
    }
}

#[tokio::test(start_paused = true)]
async fn abandoned_commands_still_count_and_a_hanging_server_sends_its_clients_away() {
    let server = Server::start(3_600 * SECOND, 10);
    for _ in 0..100 {
        timeout(Duration::from_millis(1), server.execute()).await.unwrap_err();
    }
    let submitted = server.submitted();
    assert!(submitted < 100);

    assert_eq!(server.execute().await.unwrap_err().code, Code::Busy);
    sleep(REQUEST_TIMEOUT).await;
    let failure = server.execute().await.unwrap_err();
    assert_eq!((failure.code, failure.applied), (Code::Unavailable, Applied::No));
    assert_eq!(server.submitted(), submitted);
}

#[tokio::test(start_paused = true)]
async fn a_proposed_command_outlasts_the_timeout_while_earlier_ones_finish() {
    let server = Server::start(SECOND, 10);
    let mut clients = JoinSet::new();
    for _ in 0..2 * REQUEST_TIMEOUT.as_secs() {
        let server = Arc::clone(&server);
        clients.spawn(async move { server.execute().await });
    }
    for result in clients.join_all().await {
        result.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_that_was_proposed_and_times_out_may_have_been_applied() {
    let server = Server::start(2 * REQUEST_TIMEOUT, 10);
    let begun = Instant::now();
    let failure = server.execute().await.unwrap_err();
    assert_eq!((failure.code, failure.applied), (Code::Unavailable, Applied::Unknown));
    assert_eq!(begun.elapsed(), REQUEST_TIMEOUT);
}

/// A command needs only `submit`.
impl Backend for FakeBackend {
    fn submit(
        &self,
        _: &Caller,
        _: Option<RequestId>,
        _: &RequestBody,
    ) -> Result<Submitted, Failure> {
        self.submitted.fetch_add(1, Ordering::Relaxed);
        let mut busy_until = self.busy_until.lock();
        *busy_until = Instant::now().max(*busy_until) + self.time_per_command;
        let applied = sleep_until(*busy_until);
        let response_bytes = self.response_bytes;
        Ok(Box::pin(async move {
            applied.await;
            Ok(Committed { response: vec![0; response_bytes], index: None })
        }))
    }

    fn authorize(&self, _: &Caller, _: &RequestBody) -> Result<(), Failure> {
        unreachable!()
    }

    fn evaluate(&self, _: &RequestBody) -> Result<Evaluation, Failure> {
        unreachable!()
    }

    fn answer(&self, _: &Caller, _: &RequestBody) -> Result<Evaluation, Failure> {
        unreachable!()
    }

    fn ready(&self) -> Result<(), CheckError> {
        unreachable!()
    }

    fn is_live(&self) -> bool {
        true
    }

    fn announce_shutdown(&self) {}

    fn barrier(&self) -> PendingRead {
        unreachable!()
    }

    fn applied_position(&self) -> LogPosition {
        unreachable!()
    }

    fn changed_since(&self, _: LogPosition) -> PendingRead {
        unreachable!()
    }

    fn cluster_time(&self) -> SystemTime {
        unreachable!()
    }

    fn subscribe(&self) -> Receiver<Event> {
        unreachable!()
    }

    fn register_metrics(&self, _: &mut Registry) {
        unreachable!()
    }

    fn shutdown(&self) -> ExitReport {
        unreachable!()
    }
}
