//! A limit on the threads of one process.

use std::fs;
use std::process::Command;

use crate::preload::PreloadedLibrary;
use crate::process::Process;
use crate::wait::wait_until;

/// Makes the start of a thread fail, as the controller `pids` of a cgroup does.
///
/// This preloads a library, because a cgroup needs root, and `RLIMIT_NPROC` does not bind root and
/// counts all processes of any other user.
pub struct ThreadLimit(PreloadedLibrary);

impl ThreadLimit {
    /// Compiles the library. At first, the limit is too high to matter.
    pub fn compile() -> Self {
        let limit = Self(PreloadedLibrary::compile(include_str!("thread_limit.c")));
        limit.set(10_000);
        limit
    }

    /// Subjects the processes of a command to this limit.
    pub fn apply(&self, command: &mut Command) {
        self.0.apply(command);
        command.env("THREAD_LIMIT", self.0.site.path("limit"));
    }

    /// Sets how many threads a process may run in addition to its main thread. Threads that run
    /// already continue.
    pub fn set(&self, threads: usize) {
        let new = self.0.site.write("limit.new", threads.to_string());
        fs::rename(new, self.0.site.path("limit")).unwrap();
    }

    /// Runs a command with a limit of 0, 1, 2 and more threads, until it prints `started` on
    /// stdout.
    ///
    /// Each earlier process must end with this exit code and with an error about threads, and must
    /// not panic.
    #[track_caller]
    pub fn assert_clean_failures(&self, mut command: Command, started: &str, code: i32) {
        self.apply(&mut command);
        for threads in 0.. {
            self.set(threads);
            let mut process = Process::spawn(&mut command);
            let is_in = |lines: &[String]| lines.iter().any(|line| line.contains(started));
            let mut has_started = false;
            wait_until(|| {
                has_started = is_in(&process.stdout.unread());
                has_started || process.exit_status().is_some()
            });
            process.kill();
            let finished = process.finish();
            if has_started || is_in(&finished.stdout) {
                assert!(threads > 0, "the limit has no effect");
                return;
            }
            let errors = finished.stderr.concat();
            assert_eq!(finished.code, Some(code), "with {threads} threads: {errors}");
            assert!(errors.contains("thread"), "with {threads} threads: {errors}");
            assert!(!errors.contains("panicked"), "with {threads} threads: {errors}");
        }
    }
}
