use std::collections::HashMap;

use raft_cluster::crossbeam_channel::select;
use raft_cluster::{Envelope, Event, Incarnation, Mailbox, Pid, Server};

/// Calls `register` for each message whose sending process is still up.
pub fn serve(mailbox: &Mailbox, server: &Server, register: impl Fn(Envelope)) {
    let mut up = HashMap::new();
    loop {
        select! {
            recv(server.events()) -> event => {
                let Ok(event) = event else { return };
                track(&mut up, &event);
            }
            recv(mailbox.inbox) -> envelope => {
                let Ok(envelope) = envelope else { return };
                for event in server.events().try_iter() {
                    track(&mut up, &event);
                }
                if up.get(&envelope.from) == Some(&envelope.incarnation) {
                    register(envelope);
                }
            }
        }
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
