//! The files and the log disagree about where the servers are.

use super::*;
use crate::engine::tests::at;

#[test]
fn all_servers_return_at_new_or_swapped_urls_far_apart() {
    for (urls, pause) in [("abc", 2), ("abc", 5), ("231", 2), ("231", 5)] {
        for round_trip in [2, 30, 100, 200].map(millis) {
            let mut cluster = Scenario::new(3);
            cluster.network.delay = round_trip / 2;
            for returning in [&ALL[..], &ALL[..2]] {
                cluster.kill_all(&ALL);
                for &pid in returning {
                    cluster.run(seconds(pause));
                    cluster.restart_with(&[pid], &at(urls));
                }
                let time = cluster.write(ONE, [0]);
                assert!(time < seconds(10), "{time:?} with {urls}, {pause} s, {round_trip:?}");
            }
        }
    }
}

/// A connection takes longer than a server waits at first before it tries the other url.
#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn distant_servers_find_their_new_urls_whenever_they_return() {
    for_seeds(16, |seed| {
        let mut cluster = Scenario::with_seed(3, seed);
        cluster.network.delay = millis(cluster.random.choice([150, 300, 500]).unwrap());
        let file = at(cluster.random.choice(["abc", "231"]).unwrap());
        cluster.kill_all(&ALL);
        for pid in ALL {
            let pause = millis(cluster.random.u64(..8_000));
            cluster.run(pause);
            cluster.restart_with(&[pid], &file);
        }
        cluster.run(seconds(40));
        let has_all_links =
            |it: &Cluster<_>, from| ALL.iter().all(|&to| from == to || it.reaches(from, to));
        let lacks_link =
            cluster.run_until(seconds(5), |it| !ALL.iter().all(|&from| has_all_links(it, from)));
        assert!(!lacks_link, "{:?} {file:?}", cluster.network.delay);
    });
}

#[test]
fn the_status_warns_until_the_log_has_the_new_urls() {
    let mut cluster = Scenario::new(3);
    cluster.restart_with(&[ONE, TWO, THREE], &at("12c"));
    cluster.write(THREE, [1]);
    cluster.assert_status(ONE, "differs from the cluster's for server 3");
    cluster.try_change(ONE, &at("12c")).unwrap();
    assert_eq!(cluster.concerned(ONE, Kind::ConfigMismatch), []);
}

#[test]
#[ignore = "slow; `.ci/nightly` runs it"]
fn a_working_link_stays_until_the_server_moves_to_its_url_in_the_log() {
    let mut cluster = Scenario::new(2);
    cluster.try_change(ONE, &at("1b")).unwrap();
    cluster.assert_available(&[TWO], seconds(10), millis(100));
    cluster.restart_with(&[TWO], &at("1b"));
    assert!(cluster.write(TWO, [1]) < seconds(10));
    // The file of server 1 still lists the old url.
    cluster.restart(&[ONE]);
    assert!(cluster.write(TWO, [2]) < seconds(10));
}

#[test]
fn a_new_pid_takes_over_the_url_of_a_dead_server() {
    let mut cluster = Scenario::new(3);
    let mut next = at("12-3");
    next.remove(&THREE);
    cluster.kill(THREE);
    cluster.install(FOUR, next.clone());
    cluster.start(FOUR);
    cluster.try_change(ONE, &next).unwrap();
    cluster.kill(TWO);
    cluster.restart(&[ONE]);
    cluster.write(FOUR, [1]);
}

/// The transport rejects servers that it does not list, and no former member is left to forward.
#[test]
fn a_server_that_knows_only_dead_members_needs_the_new_file() {
    let mut cluster = Scenario::new(3);
    let all = [ONE, TWO, THREE, FOUR, FIVE];
    cluster.kill(THREE);
    cluster.add(&[FOUR, FIVE], &all);
    cluster.change(ONE, &all);
    cluster.kill_all(&[ONE, TWO]);
    cluster.start(THREE);
    cluster.run(seconds(5));
    cluster.assert_status(THREE, "no leader: this server has no connection with servers 1 and 2");
    cluster.restart_with(&[THREE], &file(all));
    cluster.write(FOUR, [1]);
}
