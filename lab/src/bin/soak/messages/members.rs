//! The servers of the workload, by their indexes.

pub const SERVERS: usize = 5;

/// Returns the indexes of all other servers.
pub fn peers_of(server: usize) -> impl Iterator<Item = usize> {
    (0..SERVERS).filter(move |peer| *peer != server)
}
