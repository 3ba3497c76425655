//! Makes the `Debug` of all public errors print the message and its causes.

use crate::{BuildError, Error, Problem, ProposeError};

raft_shared::print_with_causes!(BuildError, Error, Problem, ProposeError);
