//! Reloads the certificate and the tokens when their files change, and reports problems with them
//! in the metrics and the log.

use raft_shared::process::{Reloader, Source, Trigger, Watcher};
use rustls::pki_types::UnixTime;

use crate::api::{Access, TokenWatcher};
use crate::error::{Context, Error};
use crate::listener::{Certificate, CertificateFiles};
use crate::metrics::Metrics;

/// The files of a server that may change while it runs.
pub(crate) struct Credentials {
    certificate: Option<Watcher<CertificateFiles>>,
    tokens: Option<TokenWatcher>,
    /// The reason why the current certificate is invalid, or `None` if it is valid. It is stored so
    /// that the same reason is not logged again at every check.
    invalidity: Option<String>,
}

impl Credentials {
    pub(crate) fn new(certificate: Option<&Certificate>, access: &Access) -> Self {
        let certificate = certificate.map(|certificate| certificate.0.watcher());
        let tokens = match access {
            Access::Tokens(tokens) => Some(tokens.watcher()),
            Access::Loopback | Access::Anyone => None,
        };
        Self { certificate, tokens, invalidity: None }
    }

    /// Starts a thread that reloads the files when they change. The thread runs until the returned
    /// `Reloader` is dropped.
    pub(crate) fn follow(mut self, metrics: Metrics) -> Result<Reloader, Error> {
        self.report(&metrics);
        let reloader = Reloader::start(move |trigger| {
            self.reload(trigger);
            self.report(&metrics);
        });
        reloader.context("cannot start the thread that reloads files")
    }

    fn reload(&mut self, trigger: Trigger) {
        if let Some(certificate) = &mut self.certificate {
            certificate.reload(trigger);
        }
        if let Some(tokens) = &mut self.tokens {
            tokens.reload(trigger);
        }
    }

    fn report(&mut self, metrics: &Metrics) {
        if let Some(tokens) = &self.tokens {
            report_failure(metrics, "tokens", &tokens.file);
        }
        let Some(certificate) = &self.certificate else { return };
        report_failure(metrics, "certificate", certificate);

        let chain = certificate.current();
        let expiry = i64::try_from(chain.expiry_seconds()).unwrap_or(i64::MAX);
        metrics.certificate_expiry.get_or_create(&[]).set(expiry);

        let invalidity = chain.check_validity(UnixTime::now()).err().map(|error| error.to_string());
        if let Some(reason) = invalidity.as_ref().filter(|_| invalidity != self.invalidity) {
            tracing::error!(
                "clients will reject this server until it has a valid certificate: {reason}"
            );
        }
        self.invalidity = invalidity;
    }
}

fn report_failure(metrics: &Metrics, file: &'static str, watcher: &Watcher<impl Source>) {
    metrics.reload_failed.get_or_create(&[("file", file)]).set(watcher.has_failed().into());
}
