//! A link with a delay between two TUN devices. Not every kernel provides `netem`.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use crossbeam_channel::bounded;
use tun_tap::{Iface, Mode};

const MAX_PACKETS_IN_FLIGHT: usize = 1 << 15;

pub fn open() -> Result<Iface> {
    Ok(Iface::without_packet_info("delay%d", Mode::Tun)?)
}

/// Forwards packets in both directions. The threads end when the devices are deleted.
pub fn connect(devices: [Iface; 2], delay: Duration) {
    let [one, two] = devices.map(Arc::new);
    forward(Arc::clone(&one), Arc::clone(&two), delay);
    forward(two, one, delay);
}

fn forward(from: Arc<Iface>, to: Arc<Iface>, delay: Duration) {
    let (link, in_flight) = bounded(MAX_PACKETS_IN_FLIGHT);
    thread::spawn(move || -> Result<()> {
        let mut buffer = vec![0; 1 << 16];
        loop {
            let length = from.recv(&mut buffer)?;
            link.send((Instant::now() + delay, buffer[..length].to_vec()))?;
        }
    });
    thread::spawn(move || {
        for (due, packet) in in_flight {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            // A deleted device loses the packet. An early return could close the other device.
            let _ = to.send(&packet);
        }
    });
}
