//! Tests of the program `node`: they start processes, and check their output and their exit status.
//!
//! Each test runs its own cluster, with its files in a temporary directory. Every wait is for a
//! line of output or for the end of a process, and fails after [`harness::BOUND`].

mod all;
mod arguments;
mod demo;
mod deploying;
mod keygen;
mod mistakes;
mod output;
mod procedures;
mod reconfigure;
mod signals;
mod support;
mod terminal;
