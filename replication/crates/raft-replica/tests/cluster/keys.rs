//! The keys in the log reach the transport.

use harness::BOUND;
use raft_cluster::ServerEntry;
use raft_replica::{ConditionKind, Config, Pid, ReconfigureError, Replica, SecretKey};

use crate::support::{Cluster, Sum, wait_for_condition, wait_until_ready};

const THREE: Pid = Pid::new(3);

/// Returns the configuration with these keys for the servers from 1 on.
fn with_keys(cluster: &Cluster, keys: [&[&SecretKey]; 3]) -> Config {
    let mut builder = Config::builder();
    for (&pid, keys) in cluster.config.pids().iter().zip(keys) {
        let mut entry = ServerEntry::new(pid, cluster.config.url(pid).unwrap());
        for key in keys {
            entry = entry.public_key(key.public_key());
        }
        builder = builder.entry(entry);
    }
    builder.build().unwrap()
}

fn start(cluster: &Cluster, config: &Config, pid: u32, key: &SecretKey) -> Replica<Sum> {
    let builder = Replica::builder(config, Pid::new(pid), cluster.data(pid));
    builder.timeout(BOUND).secret_key(key.clone()).start(Sum::default()).unwrap()
}

#[test]
fn a_rotation_loses_nothing_and_revokes_the_old_key_despite_an_old_file() {
    let cluster = Cluster::new(3);
    let [a, b, old, new] = &[(); 4].map(|()| SecretKey::generate().unwrap());
    let [before, during, after] =
        [&[old][..], &[old, new], &[new]].map(|keys| with_keys(&cluster, [&[a], &[b], keys]));
    let [one, two, three] =
        [(1, a), (2, b), (3, old)].map(|(pid, key)| start(&cluster, &before, pid, key));
    assert_eq!(three.propose(&vec![1]).unwrap(), 1);
    assert_eq!(one.reconfigure(&after), Err(ReconfigureError::KeyInUse(THREE)));

    one.reconfigure(&during).unwrap();
    let pending: Vec<_> = (0..100).map(|_| two.submit(&vec![1]).unwrap()).collect();
    drop(three);
    let three = start(&cluster, &during, 3, new);
    assert!(pending.into_iter().map(|pending| pending.wait(BOUND).unwrap()).eq(2..=101));
    assert_eq!(three.propose(&vec![1]).unwrap(), 102);
    one.reconfigure(&after).unwrap();
    assert_eq!(one.reconfigure(&during), Err(ReconfigureError::KeyReused(THREE)));

    wait_until_ready(&one);
    drop((one, two, three));
    let one = start(&cluster, &before, 1, a);
    wait_for_condition(&one, ConditionKind::ConfigMismatch, &[THREE]);
    let thief = start(&cluster, &before, 3, old);
    wait_for_condition(&one, ConditionKind::KeyRejected, &[]);
    wait_for_condition(&one, ConditionKind::KeyRejected, &[THREE]);

    assert_eq!(thief.status().leader, None);
}

/// A process that was frozen knows as little as this one, which starts with its old file.
#[test]
fn a_server_that_has_missed_the_rotation_of_all_other_keys_asks_for_a_restart() {
    let cluster = Cluster::new(3);
    let [a, b, c, new_a, new_b] = &[(); 5].map(|()| SecretKey::generate().unwrap());
    let before = with_keys(&cluster, [&[a], &[b], &[c]]);
    let during = with_keys(&cluster, [&[a, new_a], &[b, new_b], &[c]]);
    let one = start(&cluster, &before, 1, a);
    let two = start(&cluster, &before, 2, b);
    start(&cluster, &before, 3, c).propose(&vec![1]).unwrap();
    one.reconfigure(&during).unwrap();
    drop((one, two));
    let _one = start(&cluster, &during, 1, new_a);
    let _two = start(&cluster, &during, 2, new_b);

    let three = start(&cluster, &before, 3, c);
    let others = vec![Pid::new(1), Pid::new(2)];
    wait_for_condition(&three, ConditionKind::KeyRejected, &others);
    drop(three);
    assert_eq!(start(&cluster, &during, 3, c).propose(&vec![1]).unwrap(), 2);
}
