//! A log that keeps its entries in memory, and writes them in batches with a checksum.
//!
//! One thread syncs each batch with `fdatasync`. Another one fills the next segment with zeros, so
//! that a sync changes no metadata. There is no recovery: nothing reads the files.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::{Bound, RangeBounds};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::{iter, mem, thread};

use anyhow::Result;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use parking_lot::Mutex;
use serde::Serialize;

use super::Types;

const SEGMENT_BYTES: u64 = 16 << 20;
const MAX_BATCH_BYTES: usize = 4 << 20;
const HEADER_BYTES: usize = 8;

#[derive(Clone)]
pub struct Log {
    memory: Arc<Mutex<Memory>>,
    /// The outstanding writes of the clients bound this queue.
    disk: Sender<(Record, IOFlushed<Types>)>,
}

#[derive(Serialize)]
enum Record {
    Entries(Vec<EntryOf<Types>>),
    Vote(VoteOf<Types>),
    Truncate(Option<LogIdOf<Types>>),
    Purge(LogIdOf<Types>),
}

#[derive(Default)]
struct Memory {
    vote: Option<VoteOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    entries: VecDeque<EntryOf<Types>>,
}

impl Memory {
    fn position(&self, index: u64) -> usize {
        let first = self.entries.front().map_or(0, |entry| entry.log_id.index);
        (index.saturating_sub(first) as usize).min(self.entries.len())
    }
}

impl Log {
    pub fn create(directory: &Path) -> Result<Self> {
        let directory = directory.to_owned();
        let (allocated, spares) = mpsc::sync_channel(0);
        thread::spawn(move || {
            for number in 0.. {
                let segment = Segment::allocate(&directory, number).unwrap();
                if allocated.send(segment).is_err() {
                    break;
                }
            }
        });
        let (disk, records) = mpsc::channel();
        let first = spares.recv()?;
        thread::spawn(move || write(&records, first, &spares).unwrap());
        Ok(Self { memory: Arc::default(), disk })
    }

    fn send(&self, record: Record, callback: IOFlushed<Types>) -> io::Result<()> {
        self.disk.send((record, callback)).map_err(|_| io::Error::other("the log has failed"))
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let start = match range.start_bound() {
            Bound::Included(&index) => index,
            Bound::Excluded(&index) => index + 1,
            Bound::Unbounded => 0,
        };
        let memory = self.memory.lock();
        let entries = memory.entries.range(memory.position(start)..);
        Ok(entries.take_while(|entry| range.contains(&entry.log_id.index)).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.memory.lock().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let memory = self.memory.lock();
        let last_log_id = memory.entries.back().map(|entry| entry.log_id).or(memory.purged);
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.memory.lock().vote = Some(*vote);
        let (signal, synced) = Types::oneshot();
        self.send(Record::Vote(*vote), IOFlushed::signal(signal))?;
        synced.await.map_err(io::Error::other)?
    }

    async fn append<I: IntoIterator<Item = EntryOf<Types>> + Send>(
        &mut self,
        new: I,
        done: IOFlushed<Types>,
    ) -> io::Result<()> {
        let entries: Vec<_> = new.into_iter().collect();
        self.memory.lock().entries.extend(entries.iter().cloned());
        self.send(Record::Entries(entries), done)
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let mut memory = self.memory.lock();
        let keep = memory.position(last.map_or(0, |id| id.index + 1));
        memory.entries.truncate(keep);
        self.send(Record::Truncate(last), IOFlushed::noop())
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        let mut memory = self.memory.lock();
        let count = memory.position(last.index + 1);
        memory.entries.drain(..count);
        memory.purged = Some(last);
        self.send(Record::Purge(last), IOFlushed::noop())
    }
}

struct Segment {
    file: File,
    path: PathBuf,
    used_bytes: u64,
    last_index: u64,
}

impl Segment {
    fn allocate(directory: &Path, number: u64) -> Result<Self> {
        let path = directory.join(format!("{number}.log"));
        let mut file = File::create(&path)?;
        let zeros = vec![0; 1 << 20];
        for _ in 0..SEGMENT_BYTES >> 20 {
            file.write_all(&zeros)?;
        }
        file.sync_all()?;
        File::open(directory)?.sync_all()?;
        Ok(Self { file, path, used_bytes: 0, last_index: 0 })
    }

    /// Fills in the header of a batch, and makes the batch durable.
    fn append(&mut self, batch: &mut [u8]) -> io::Result<()> {
        let header = u64::from(crc32fast::hash(&batch[HEADER_BYTES..])) << 32 | batch.len() as u64;
        batch[..HEADER_BYTES].copy_from_slice(&header.to_le_bytes());
        self.file.write_all_at(batch, self.used_bytes)?;
        self.used_bytes += batch.len() as u64;
        self.file.sync_data()
    }
}

fn write(
    records: &Receiver<(Record, IOFlushed<Types>)>,
    mut segment: Segment,
    spares: &Receiver<Segment>,
) -> Result<()> {
    let mut batch = Vec::new();
    let mut callbacks = Vec::new();
    let mut full = Vec::<Segment>::new();
    for first in records {
        batch.resize(HEADER_BYTES, 0);
        for (record, callback) in iter::once(first).chain(records.try_iter()) {
            postcard::to_extend(&record, &mut batch)?;
            callbacks.push(callback);
            match record {
                Record::Entries(entries) => {
                    segment.last_index =
                        entries.last().map_or(segment.last_index, |it| it.log_id.index);
                }
                Record::Purge(last) => {
                    let old: Vec<_> =
                        full.extract_if(.., |it| it.last_index <= last.index).collect();
                    thread::spawn(|| {
                        for segment in old {
                            fs::remove_file(segment.path).unwrap();
                        }
                    });
                }
                Record::Vote(_) | Record::Truncate(_) => {}
            }
            if batch.len() > MAX_BATCH_BYTES {
                break;
            }
        }
        segment.append(&mut batch)?;
        for callback in callbacks.drain(..) {
            callback.io_completed(Ok(()));
        }
        if segment.used_bytes >= SEGMENT_BYTES {
            full.push(mem::replace(&mut segment, spares.recv()?));
        }
    }
    Ok(())
}
