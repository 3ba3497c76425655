use std::collections::HashMap;

use raft_cluster::crossbeam_channel::select;
use raft_cluster::{Event, Incarnation, Mailbox, Pid, Server};

/// Keeps telling `update` which workers have registered with a message, and are up.
pub fn serve(mailbox: &Mailbox, server: &Server, update: impl Fn(HashMap<Pid, Incarnation>)) {
    let mut registered = HashMap::new();
    let mut up = HashMap::new();
    loop {
        select! {
            recv(server.events()) -> event => {
                let Ok(event) = event else { return };
                track(&mut up, &event);
            }
            recv(mailbox.inbox) -> envelope => {
                let Ok(envelope) = envelope else { return };
                registered.insert(envelope.from, envelope.incarnation);
            }
        }
        for event in server.events().try_iter() {
            track(&mut up, &event);
        }
        let mut workers = registered.clone();
        workers.retain(|pid, incarnation| up.get(pid) == Some(incarnation));
        update(workers);
    }
}

fn track(up: &mut HashMap<Pid, Incarnation>, event: &Event) {
    match event {
        Event::Up { peer, incarnation, .. } => {
            up.insert(*peer, *incarnation);
        }
        Event::Down { peer, .. } | Event::Restarted { peer, .. } | Event::Left { peer, .. } => {
            up.remove(peer);
        }
        _ => {}
    }
}
