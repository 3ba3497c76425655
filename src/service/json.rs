//! Handlers that take a question and return its answer, both encoded as JSON.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::service::scope::Scope;
use crate::{BoxError, Envelope};

impl Scope<'_, '_> {
    /// Works like [`serve`](Self::serve), for a service that only answers calls. It parses each
    /// question as JSON, and answers with the value that `handler` returns.
    ///
    /// The question is [refused](crate::Asker::refuse) if it is not a `Q`, if the handler returns
    /// an error, or if the answer cannot be sent. The service then goes on.
    ///
    /// A one-way message is skipped with a warning. To handle such messages, or to see who asks,
    /// use `serve`.
    ///
    /// ```
    /// use raft_cluster::Scope;
    ///
    /// fn divide(service: Scope) {
    ///     service.serve_json(|(a, b): (u32, u32)| Ok(a.checked_div(b).ok_or("division by zero")?));
    /// }
    /// # use raft_cluster::{Config, Pid, Server, Service, Stop};
    /// # let (config, timeout) = (Config::local(2), std::time::Duration::from_secs(60));
    /// # let divider = Service::new(&config, Pid::new(1), Stop::new());
    /// # std::thread::spawn(|| divider.run(|service| Ok(divide(service))));
    /// # let (_mailbox, client) = Server::start(&config, Pid::new(2))?;
    /// # assert_eq!(client.asker().ask_json::<u32>(Pid::new(1), &(84, 2), timeout)?, 42);
    /// # Ok::<(), raft_cluster::BoxError>(())
    /// ```
    #[track_caller]
    #[doc(alias = "rpc")]
    pub fn serve_json<Q: DeserializeOwned, A: Serialize>(
        self,
        mut handler: impl FnMut(Q) -> Result<A, BoxError>,
    ) {
        self.serve(|envelope| self.answer_with(&envelope, &mut handler));
    }

    /// Works like [`serve_json`](Self::serve_json), but on `threads` threads, as
    /// [`serve_parallel`](Self::serve_parallel) does.
    #[track_caller]
    pub fn serve_json_parallel<Q: DeserializeOwned, A: Serialize>(
        self,
        threads: usize,
        handler: impl Fn(Q) -> Result<A, BoxError> + Sync,
    ) {
        self.serve_parallel(threads, |envelope| self.answer_with(&envelope, &handler));
    }

    fn answer_with<Q: DeserializeOwned, A: Serialize>(
        self,
        envelope: &Envelope,
        handler: impl FnOnce(Q) -> Result<A, BoxError>,
    ) -> Result<(), BoxError> {
        if !envelope.is_question() {
            self.warn_of_skip(envelope);
            return Ok(());
        }
        let answer = handler(envelope.parse_json()?)?;
        Ok(self.asker.answer_json(envelope, &answer)?)
    }

    fn warn_of_skip(self, envelope: &Envelope) {
        let from = envelope.from;
        let line = format_args!(
            "skips a one-way message from peer {from}, because `serve_json` only answers calls. \
             Send it with `ask_json`, or handle it with `serve`"
        );
        if let Some(line) = self.shared.skip_lines.admit(line) {
            self.shared.log.warn(&line);
        }
    }
}
