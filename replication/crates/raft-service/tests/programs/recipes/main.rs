//! The complete programs of the book, in one binary. The variable `RECIPE` selects one.
//!
//! `tests/service/book.rs` checks that their files are exactly what the book shows.

use std::env;
use std::process::ExitCode;

/// Makes a module from a `main.rs`, whose private `main` only that module can call.
macro_rules! program {
    ($name:ident, $path:literal) => {
        mod $name {
            include!($path);

            pub fn run() -> std::process::ExitCode {
                main()
            }
        }
    };
}

program!(shop, "shop/main.rs");
program!(tutorial, "../tutorial/main.rs");

fn main() -> ExitCode {
    match env::var("RECIPE").as_deref() {
        Ok("shop") => shop::run(),
        Ok("tutorial") => tutorial::run(),
        other => panic!("RECIPE names no program: {other:?}"),
    }
}
