//! Runs the program of the documentation that the variable `RECIPE` names. `build.rs` extracts them.

#![allow(unused_variables, reason = "a recipe may leave the use of a value to its reader")]

use std::env;
use std::process::{ExitCode, Termination};

include!(concat!(env!("OUT_DIR"), "/programs.rs"));

fn main() -> ExitCode {
    run(&env::var("RECIPE").expect("RECIPE names a program"))
}
