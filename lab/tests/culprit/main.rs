//! The alert rules of `docs/operations.md` find the server at fault. A real Prometheus scrapes the
//! metrics of five servers, and the test receives its alerts.
//!
//! The rules are those of the page, with shorter times. The faults are real: suspended and killed
//! processes, a proxy that breaks or slows down connections, unknown host names, and a processor
//! quota. No other test may run at the same time, because a busy machine is a fault too.
//!
//! The tests need root and the program `prometheus` (`apt-get install prometheus`).
mod cluster;
mod server;
mod watch;

use std::net::SocketAddr;

use nix::sys::signal::Signal;

use cluster::{Cluster, PIDS, list};
use lab::dns::in_network_with_dns;
use lab::proxy::{BOTH, Campaign, Mode, Proxy};
use lab::quota::{PERIOD, Quota};
use server::Order;
use watch::{Diagnosis, Watch};

#[test]
#[ignore = "the other tests run it as a separate process"]
fn a_server_of_its_own() {
    server::play();
}

/// Causes a fault in a healthy cluster, and checks that the rules find it.
fn find(wanted: &Diagnosis, fault: impl FnOnce(&mut Cluster)) {
    find_in(Cluster::new, wanted, fault);
}

/// Does the same, and checks that the rules find no fault after it has ended.
fn find_until_undone(
    wanted: &Diagnosis,
    fault: impl FnOnce(&mut Cluster),
    undo: impl FnOnce(&mut Cluster),
) {
    let (watch, mut cluster) = find_in(Cluster::new, wanted, fault);
    undo(&mut cluster);
    watch.assert_healthy();
}

/// Does the same in a new cluster of this kind. Returns the cluster.
fn find_in(
    cluster: fn(&[SocketAddr]) -> Cluster,
    wanted: &Diagnosis,
    fault: impl FnOnce(&mut Cluster),
) -> (Watch, Cluster) {
    let watch = Watch::shared();
    let mut cluster = cluster(&watch.targets);
    cluster.start();
    watch.await_health();
    fault(&mut cluster);
    watch.assert_finds(wanted);
    (watch, cluster)
}

/// Does the same for a fault in the connection from server 2 to server 3.
fn find_on_line(wanted: &Diagnosis, fault: impl FnOnce(&mut Cluster, &Proxy)) {
    let watch = Watch::shared();
    let mut cluster = Cluster::new(&watch.targets);
    let proxy = cluster.start_with_line(2, 3);
    watch.await_health();
    fault(&mut cluster, &proxy);
    watch.assert_finds(wanted);
}

#[test]
fn a_healthy_cluster_has_no_culprit() {
    let watch = Watch::shared();
    let mut cluster = Cluster::new(&watch.targets);
    cluster.start();
    watch.assert_healthy();
}

#[test]
fn a_slow_reader_is_found() {
    find(&Diagnosis::of("slow reader", 3), |cluster| {
        cluster.process(3).order(Order::StopReading);
    });
}

#[test]
fn a_suspended_process_is_found_until_it_continues() {
    find_until_undone(
        &Diagnosis::of("stopped", 3),
        |cluster| cluster.process(3).signal(Signal::SIGSTOP),
        |cluster| cluster.process(3).signal(Signal::SIGCONT),
    );
}

#[test]
fn a_dead_process_is_found_until_it_restarts() {
    find_until_undone(
        &Diagnosis::of("not running", 3),
        |cluster| cluster.kill(3),
        |cluster| cluster.start_one(3, |_| {}),
    );
}

#[test]
fn a_taken_port_is_found() {
    find(&Diagnosis::of("port taken", 3), |cluster| {
        cluster.kill(3);
        cluster.take_port(3);
        cluster.start_one(3, |_| {});
        cluster.take(3).await_end();
    });
}

#[test]
fn a_wrong_cluster_is_found() {
    find(&Diagnosis::of("other cluster", 3), |cluster| {
        cluster.kill(3);
        cluster.start_one(3, |config| config["object"]["cluster"] = "theirs".into());
    });
}

#[test]
fn a_wrong_key_is_found() {
    find_in(Cluster::with_keys, &Diagnosis::of("other key", 3), |cluster| {
        cluster.kill(3);
        cluster.replace_key(3);
        cluster.start_one(3, |_| {});
    });
}

#[test]
fn a_processor_quota_is_found() {
    // One hundredth of a processor.
    let quota = Quota::new(PERIOD / 100).unwrap();
    find(&Diagnosis::of("starved", 3), |cluster| quota.hold(cluster.process(3).id()));
}

#[test]
fn a_one_way_cut_is_found() {
    find_on_line(&Diagnosis::of_line("line cut", 3, 2), |_, proxy| {
        proxy.set(0, &BOTH, &Mode::Swallow);
    });
}

#[test]
fn a_lossy_line_is_found() {
    find_on_line(&Diagnosis::of_line("lossy line", 2, 3), |_, proxy| {
        drop(proxy.begin(Campaign { bytes: 5_000..20_000, total: usize::MAX, closes: 10 }));
    });
}

#[test]
fn a_full_window_is_found() {
    find_on_line(&Diagnosis::of_line("window full", 2, 3), |cluster, proxy| {
        proxy.set(0, &BOTH, &Mode::Limit(8_000_000));
        cluster.process(2).order(Order::Flood(3));
    });
}

#[test]
fn an_unknown_host_name_is_found() {
    in_network_with_dns(|_dns| {
        let watch = Watch::own();
        let mut cluster = Cluster::new(&watch.targets);
        let address = cluster.url(3).to_owned();
        let (_, port) = address.rsplit_once(':').unwrap();
        let named = format!("three.test:{port}");
        for pid in PIDS {
            cluster.start_one(pid, |config| {
                if pid != 3 {
                    list(config, 3, &named);
                }
            });
        }
        watch.assert_finds(&Diagnosis::of("name unknown", 3));
    })
    .unwrap();
}
