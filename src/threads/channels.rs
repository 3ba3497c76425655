//! The messages that a server's two threads receive, apart from envelopes and frames.
//!
//! | module | from | to |
//! |---|---|---|
//! | [`output_request`], and [`flush`] for one kind of request | the application's handles | the output thread |
//! | [`input_command`] | the output thread | the input thread |
//! | [`feedback`] | the input thread | the output thread |

pub(crate) mod feedback;
pub(crate) mod flush;
pub(crate) mod input_command;
pub(crate) mod output_request;
