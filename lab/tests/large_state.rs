//! A server of `raft-replica` returns to a cluster with a state of 1 GiB, under load. Its transfer is
//! interrupted, and its `restore` takes 20 s.

use std::io::{self, Read};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use lab::addresses::free_addresses;
use lab::config_text;
use raft_replica::{Bytes, Config, Entry, Event, Pid, Replica, Snapshot, State, StateMachine};

const BLOCK: usize = 64 << 10;
const BLOCKS: usize = 16 << 10;
const RESTORE: Duration = Duration::from_secs(20);
const PATIENCE: Duration = Duration::from_secs(300);

/// Each command replaces a block.
#[derive(Clone, PartialEq)]
struct Blocks(Vec<Bytes>);

impl StateMachine for Blocks {
    type Command = Bytes;
    type Response = ();

    fn apply(&mut self, block: Bytes, entry: &Entry) {
        self.0[entry.index as usize % BLOCKS] = block;
    }
}

impl State for Blocks {
    fn snapshot(&self) -> Snapshot {
        let blocks = self.0.clone();
        Snapshot::new(move |file| blocks.iter().try_for_each(|block| file.write_all(block)))
    }

    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
        thread::sleep(RESTORE);
        self.0.iter_mut().try_for_each(|block| {
            let mut bytes = vec![0; BLOCK];
            file.read_exact(&mut bytes).map(|()| *block = bytes.into())
        })
    }
}

fn block() -> Bytes {
    vec![fastrand::u8(..); BLOCK].into()
}

fn fill(replica: &Replica<Blocks>) {
    for _ in 0..BLOCKS / 256 {
        let pending: Vec<_> = (0..256).map(|_| replica.submit(block()).unwrap()).collect();
        pending.into_iter().for_each(|pending| pending.wait(PATIENCE).unwrap());
    }
}

/// Writes up to 12 MB per second. Returns how long the writes have taken, the longest last.
fn load(replica: &Replica<Blocks>, is_done: &AtomicBool) -> Vec<Duration> {
    let (mut times, end) = (Vec::new(), Instant::now() + PATIENCE);
    while !is_done.load(Ordering::Relaxed) && Instant::now() < end {
        let began = Instant::now();
        replica.propose(block()).unwrap();
        times.push(began.elapsed());
        thread::sleep(Duration::from_millis(5));
    }
    times.sort_unstable();
    times
}

/// Waits until a folder has half of a snapshot. Returns the index of the snapshot.
fn await_half(folder: &Path) -> u64 {
    let end = Instant::now() + PATIENCE;
    while Instant::now() < end {
        for file in folder.read_dir().unwrap().flatten() {
            let name = file.file_name().into_string().unwrap();
            let size = file.metadata().map_or(0, |file| file.len() as usize);
            if name.ends_with(".incoming") && size > BLOCKS * BLOCK / 2 {
                return name.split('-').nth(1).unwrap().parse().unwrap();
            }
        }
        thread::sleep(Duration::from_millis(20));
    }
    panic!("no snapshot arrives");
}

#[test]
fn a_large_state_is_sent_once_and_causes_no_election() {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let urls: Vec<_> = free_addresses(3).unwrap().iter().map(ToString::to_string).collect();
    let config: Config = config_text(&urls).parse().unwrap();
    let data = |pid: u32| folder.path().join(pid.to_string());
    let start = |pid| {
        let builder = Replica::builder(&config, Pid::new(pid), data(pid)).timeout(PATIENCE);
        builder.start(Blocks(vec![Bytes::from(vec![0; BLOCK]); BLOCKS])).unwrap()
    };
    let [one, _two, three] = [1, 2, 3].map(start);
    three.propose(block()).unwrap();
    drop(three);
    let began = Instant::now();
    let tell = |what: &str| println!("{:>6.1} s  {what}", began.elapsed().as_secs_f64());
    fill(&one);
    tell("two servers have written 1 GiB, and the third one starts");
    let is_done = AtomicBool::new(false);
    let (three, events, snapshot, times) = thread::scope(|scope| {
        let load = scope.spawn(|| load(&one, &is_done));
        let three = start(3);
        let snapshot = await_half(&data(3));
        tell("it has half of the snapshot, and starts again");
        drop(three);
        let three = start(3);
        let events = three.events();
        three.propose(block()).unwrap();
        tell("it has caught up");
        is_done.store(true, Ordering::Relaxed);
        (three, events, snapshot, load.join().unwrap())
    });
    let [median, slow, longest] = [50, 99, 100].map(|part| times[(times.len() - 1) * part / 100]);
    println!("writes meanwhile: median {median:.1?}, 99 % {slow:.1?}, longest {longest:.1?}");
    let received = events.try_iter().filter(|it| matches!(it, Event::SnapshotReceived(_)));
    assert_eq!(received.collect::<Vec<_>>(), [Event::SnapshotReceived(snapshot)]);
    assert_eq!(one.status().term, 1, "there was an election");
    assert!(one.read(Blocks::clone).unwrap() == three.read(Blocks::clone).unwrap());
}
