//! Replaces functions of the C library in a child process.

use std::process::Command;

use crate::process::Process;
use crate::site::Site;

/// A shared library for `LD_PRELOAD`, in a temporary directory.
pub(crate) struct PreloadedLibrary {
    pub(crate) site: Site,
}

impl PreloadedLibrary {
    /// Compiles the library from its source in C.
    pub(crate) fn compile(source: &str) -> Self {
        let site = Site::empty();
        site.write("library.c", source);
        let mut compiler = site.command("cc");
        compiler.args(["-shared", "-fPIC", "-o", "library.so", "library.c", "-ldl"]);
        let compiled = Process::spawn(&mut compiler).finish();
        assert_eq!(compiled.code, Some(0), "{compiled:?}");
        Self { site }
    }

    /// Loads the library into the processes of a command.
    pub(crate) fn apply(&self, command: &mut Command) {
        command.env("LD_PRELOAD", self.site.path("library.so"));
    }
}
