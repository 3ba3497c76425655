//! **Exactly once** between two running processes, even if connections break.

use raft_cluster::Envelope;

use crate::support::{Cluster, ONE, Proxy, TWO, join, receive, start, until_end};

#[test]
fn broken_connections_neither_lose_nor_repeat_messages() {
    const CUTS: i64 = 10;
    const MESSAGES: i64 = 50;
    for cluster in [Cluster::over_tcp(2), Cluster::over_tcp(2).with_keys()] {
        let proxy = Proxy::to(cluster.url(TWO));
        let (one, server_one) = start(cluster.builder_with(&cluster.moved(TWO, &proxy.url), ONE));
        let (two, server_two) = cluster.start(TWO);
        for cut in 0..CUTS {
            let ids = cut * MESSAGES..(cut + 1) * MESSAGES;
            for id in ids.clone() {
                one.outbox.send(Envelope::to(TWO, vec![7; 20_000]).with_id(id)).unwrap();
            }
            for id in ids {
                assert_eq!(receive(&two).msg_id, id);
                // The other messages are still in flight.
                if id == cut * MESSAGES {
                    assert!(proxy.cut());
                }
            }
        }
        drop(one.outbox);
        drop(two.outbox);
        assert_eq!(until_end(&two.inbox).count(), 0);
        assert!(join(server_one).all_acknowledged());
        join(server_two);
    }
}

#[test]
fn a_removal_in_the_middle_of_a_batch_repeats_no_message() {
    const MESSAGES: i64 = 100;
    let cluster = Cluster::simulated(2);
    // The messages wait for server 2 in a batch, of which its inbox takes only a part.
    let (one, _server_one) = cluster.start(ONE);
    for id in 0..MESSAGES {
        one.outbox.send(Envelope::to(TWO, "once").with_id(id)).unwrap();
    }
    let (two, server_two) = start(cluster.builder(TWO).inbox_capacity(4));
    assert_eq!(receive(&two).msg_id, 0);

    // Server 1 does not learn of its removal, so it resends the batch.
    cluster.network().cut(ONE, TWO);
    server_two.reconfigure(&cluster.only(&[TWO])).unwrap();
    server_two.reconfigure(&cluster.config).unwrap();
    cluster.network().reset(ONE, TWO);
    cluster.network().heal();
    for id in 1..MESSAGES {
        assert_eq!(receive(&two).msg_id, id);
    }
}
