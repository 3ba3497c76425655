//! The examples that need no input end without an error.

#[path = "../../examples/hello.rs"]
mod hello;
#[path = "../../examples/request_reply.rs"]
mod request_reply;
#[path = "../../examples/with_keys.rs"]
mod with_keys;
#[path = "../../examples/worker_pool.rs"]
mod worker_pool;

use harness::within_bound;

#[test]
fn hello_ends() {
    within_bound("hello ends", || hello::main().unwrap());
}

#[test]
fn request_reply_ends() {
    within_bound("request_reply ends", || request_reply::main().unwrap());
}

#[test]
fn worker_pool_ends() {
    within_bound("worker_pool ends", || worker_pool::main().unwrap());
}

#[test]
fn with_keys_ends() {
    within_bound("with_keys ends", || with_keys::main().unwrap());
}
