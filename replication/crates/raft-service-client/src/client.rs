//! The typed client and its builder.

use std::fmt;
use std::iter::FusedIterator;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use raft_shared::text::trim_pem;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::Serialize;
use serde::de::DeserializeOwned;
use ureq::http::HeaderValue;
use ureq::tls::Certificate;

use crate::RequestId;
use crate::caller::Caller;
use crate::encoding::{decode, encode};
use crate::error::Error;
use crate::http::Http;
use crate::proposal::ProposeError;
use crate::url::Url;
use crate::watcher::Watcher;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Calls a service. The four types are those of its `StateMachine` and its `Service`.
///
/// Any number of threads can use a client at once. Clones are cheap, and share the connections. See
/// the [crate's documentation](crate) for an example.
///
/// Keep one client instead of creating one for each command. The id of a command contains a
/// timestamp, which the client derives from the cluster's time in the responses of the last 10 s,
/// so the local clock may be wrong. A client without a recent response has to ask a server for the
/// time first, which costs an extra request.
///
/// # Failover
///
/// A call goes to the leader first, if the leader's `public_url` is one of the client's urls.
/// Otherwise it goes to the server that answered last. After a failure, the client tries the next
/// server at once. If all servers fail, it pauses for at most 250 ms and starts over.
///
/// # Timeouts
///
/// A frozen server looks the same as a slow one, so the client learns how long to wait. An attempt
/// waits for twice the slowest response of the last 30 to 60 s, but for at least 1 s and at most
/// 16 s. Commands and queries are measured separately.
///
/// After an attempt has timed out, further attempts wait for at least 6 s, until a call succeeds
/// without a timeout. A working server normally responds within 5 s, so an unexpectedly slow
/// command is retried only once, and the following ones are not retried at all.
///
/// Requests with a body of 16 KiB or more are measured separately, grouped by size. Their timeout
/// starts out long enough for an upload at 16 KiB/s, and returns to that length after an attempt
/// has timed out.
///
/// Once a response has begun to arrive, the client abandons it only if it stalls for 10 s or more,
/// or when the [timeout of the call](Builder::timeout) expires.
///
/// # Host names
///
/// The client treats each address of a name as a server. An address that drops all packets delays a
/// call by 1 to 3 s.
///
/// Addresses are cached. While the client is in use, a background thread looks each name up again
/// every 30 s, or every second while attempts fail. Calls do not wait for such a lookup, and the
/// client keeps the known addresses if the lookup fails. The first call after a long pause may
/// therefore reach an address that now belongs to another machine. Only `https` protects against
/// that, because the other machine's certificate does not match.
///
/// If the process cannot start a thread, a call does the lookup itself after all known addresses
/// fail. Slow name servers can then make it exceed its timeout.
pub struct Client<Command, Response, Query, Answer> {
    caller: Arc<Caller<Http>>,
    commands: PhantomData<fn(Command) -> Response>,
    queries: PhantomData<fn(Query) -> Answer>,
}

/// Sets the options of a [`Client`].
///
/// ```no_run
/// # use std::time::Duration;
/// # type Client = raft_service_client::Client<u64, u64, (), u64>;
/// let client = Client::builder(["https://one.example.com:8443", "https://two.example.com:8443"])
///     .token(std::env::var("TOKEN")?)
///     .root_certificate(std::fs::read("ca.pem")?)
///     .timeout(Duration::from_secs(5))
///     .build()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use]
pub struct Builder<Command, Response, Query, Answer> {
    urls: Vec<String>,
    token: Option<String>,
    root_certificates: Vec<Vec<u8>>,
    timeout: Duration,
    client: PhantomData<Client<Command, Response, Query, Answer>>,
}

/// The error of [`Client::new`] and [`Builder::build`].
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum BuildError {
    /// The list of urls is empty.
    #[error("the client needs the url of at least one server")]
    NoUrls,
    /// This url does not begin with `http://` or `https://` and a host, or it contains an invalid
    /// port, a user, a query or a fragment, or it is longer than 2,048 bytes.
    #[error("the url {0:?} must have the form http://HOST:PORT or https://HOST:PORT")]
    InvalidUrl(String),
    /// The token is empty, or it contains a character other than visible ASCII.
    #[error("the token must consist of visible ASCII characters, without spaces or line breaks")]
    InvalidToken,
    /// A root certificate is not an X.509 certificate in PEM.
    #[error("a root certificate is not an X.509 certificate in PEM")]
    InvalidCertificate(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// A url begins with `https://`, but neither the system nor [`Builder::root_certificate`]
    /// provides a root certificate.
    #[error(
        "the system has no root certificates; install them, set SSL_CERT_FILE, or pass one to the builder"
    )]
    NoRootCertificates(#[source] Option<Box<dyn std::error::Error + Send + Sync>>),
    /// The timeout is zero.
    #[error("the timeout must not be zero")]
    ZeroTimeout,
}

/// The changing answer to a query. [`Client::watch`] describes its items.
#[must_use = "a watch sends no request until it is asked for an item"]
pub struct Watch<Answer> {
    caller: Arc<Caller<Http>>,
    watcher: Watcher,
    answer: PhantomData<fn() -> Answer>,
}

impl<Command, Response, Query, Answer> Client<Command, Response, Query, Answer> {
    /// Creates a client for the servers at these urls, such as `http://10.0.0.1:8080`. It does not
    /// connect yet.
    ///
    /// A url may end with a path, if a proxy serves the service there.
    ///
    /// # Errors
    ///
    /// Fails if there is no url or an invalid one, or if `https` is used on a system without root
    /// certificates.
    pub fn new(urls: impl IntoIterator<Item: AsRef<str>>) -> Result<Self, BuildError> {
        Self::builder(urls).build()
    }

    /// Works like [`new`](Self::new), but takes a token, root certificates and a timeout.
    pub fn builder(
        urls: impl IntoIterator<Item: AsRef<str>>,
    ) -> Builder<Command, Response, Query, Answer> {
        Builder {
            urls: urls.into_iter().map(|url| url.as_ref().to_owned()).collect(),
            token: None,
            root_certificates: Vec::new(),
            timeout: DEFAULT_TIMEOUT,
            client: PhantomData,
        }
    }

    /// Returns a new id with the cluster's time, for [`propose_once`](Self::propose_once).
    ///
    /// Use it soon, since [ids expire](crate#limits).
    ///
    /// # Errors
    ///
    /// Fails if the client needs the cluster's time, and no server responds.
    pub fn new_id(&self) -> Result<RequestId, Error> {
        self.caller.new_id()
    }
}

impl<Command, Response, Query, Answer> Client<Command, Response, Query, Answer>
where
    Command: Serialize + DeserializeOwned,
    Response: DeserializeOwned,
{
    /// Sends a command, which the service applies exactly once, and returns the response.
    ///
    /// The client gives the command a new id, and tries all servers until its timeout. Before it
    /// sends anything, it encodes and decodes the command as a test, and refuses a command that
    /// [would arrive as a different value](Error::Encode).
    ///
    /// # Errors
    ///
    /// [`NotApplied`](ProposeError::NotApplied) if it is certain that no attempt took effect.
    /// Otherwise [`Unknown`](ProposeError::Unknown), with the id.
    pub fn propose(&self, command: &Command) -> Result<Response, ProposeError> {
        self.caller.propose(command)
    }

    /// Works like [`propose`](Self::propose), but uses the given id, so that you can retry a
    /// command without applying it twice. The id comes from [`new_id`](Self::new_id) or from
    /// [`ProposeError::Unknown`].
    ///
    /// If the service has already applied a command with this id, this returns the original
    /// response. The earlier call may have come from another process, but both calls must send the
    /// same command.
    ///
    /// # Errors
    ///
    /// Every error is [`Unknown`](ProposeError::Unknown), since an earlier call may have succeeded.
    pub fn propose_once(&self, id: RequestId, command: &Command) -> Result<Response, ProposeError> {
        self.caller.propose_once(id, command)
    }
}

impl<Command, Response, Query, Answer> Client<Command, Response, Query, Answer>
where
    Query: Serialize + DeserializeOwned,
    Answer: DeserializeOwned,
{
    /// Returns the answer to a query. It is linearizable: it reflects all commands that were
    /// answered before the call.
    ///
    /// # Errors
    ///
    /// Fails if no server answers in time, if the service refuses the query, or if the types differ
    /// from its own. The client itself refuses a query that its [encoding would
    /// change](Error::Encode).
    pub fn query(&self, query: &Query) -> Result<Answer, Error> {
        let body = encode(query)?;
        let success = self.caller.query(&body)?;
        decode(&success.body)
    }

    /// Returns an iterator that yields the current answer, and then each new one. It blocks while
    /// the answer is unchanged.
    ///
    /// It may skip answers, but it never goes back to an earlier state, even after a failover.
    ///
    /// After [`Error::TimedOut`], the watch continues. Its next answer is the current one, even if
    /// it is unchanged. After any other error, it ends.
    ///
    /// If the watched server is killed, the watch moves to another server at once. It needs about
    /// 16 s to notice a server that is frozen, or that the network has cut off from this client.
    pub fn watch(&self, query: &Query) -> Watch<Answer> {
        let caller = Arc::clone(&self.caller);
        Watch { caller, watcher: Watcher::new(query), answer: PhantomData }
    }
}

impl<Command, Response, Query, Answer> Builder<Command, Response, Query, Answer> {
    /// Sends this bearer token with each request. Only `https` keeps it secret.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(token.into());
        self
    }

    /// Trusts the certificates in this PEM text, instead of the system's root certificates. Further
    /// calls add more.
    ///
    /// Without this option, [`build`](Self::build) reads the system's roots if a url begins with
    /// `https://`. The environment variables `SSL_CERT_FILE` and `SSL_CERT_DIR` override them.
    pub fn root_certificate(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.root_certificates.push(pem.into());
        self
    }

    /// Limits the time of a call, with all its attempts and the transfer of its response. The
    /// default is 30 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Creates the client. It does not connect yet.
    ///
    /// # Errors
    ///
    /// Fails if there is no url, if a url or an option is invalid, or if `https` is used without
    /// any root certificate.
    pub fn build(self) -> Result<Client<Command, Response, Query, Answer>, BuildError> {
        if self.urls.is_empty() {
            return Err(BuildError::NoUrls);
        }
        if self.timeout.is_zero() {
            return Err(BuildError::ZeroTimeout);
        }
        let urls: Vec<_> = self.urls.iter().map(|url| parse_url(url)).collect::<Result<_, _>>()?;
        let authorization = self.token.as_deref().map(authorization).transpose()?;
        let mut roots =
            parse_roots(&self.root_certificates).map_err(BuildError::InvalidCertificate)?;
        if roots.is_empty() && urls.iter().any(Url::is_https) {
            roots = system_roots()?;
        }
        let caller = Caller::new(Http::new(authorization, &roots), urls, self.timeout);
        Ok(Client { caller: Arc::new(caller), commands: PhantomData, queries: PhantomData })
    }
}

impl<Answer: DeserializeOwned> Iterator for Watch<Answer> {
    type Item = Result<Answer, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.watcher.next(&self.caller)
    }
}

impl<Answer: DeserializeOwned> FusedIterator for Watch<Answer> {}

// `Clone` is implemented by hand, because deriving it would require the four type parameters to be
// `Clone` too.
impl<Command, Response, Query, Answer> Clone for Client<Command, Response, Query, Answer> {
    fn clone(&self) -> Self {
        Self { caller: Arc::clone(&self.caller), commands: PhantomData, queries: PhantomData }
    }
}

impl<Command, Response, Query, Answer> fmt::Debug for Client<Command, Response, Query, Answer> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("urls", &self.caller.urls()).finish_non_exhaustive()
    }
}

/// Omits the token.
impl<Command, Response, Query, Answer> fmt::Debug for Builder<Command, Response, Query, Answer> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder").field("urls", &self.urls).finish_non_exhaustive()
    }
}

impl<Answer> fmt::Debug for Watch<Answer> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

fn parse_url(url: &str) -> Result<Url, BuildError> {
    Url::parse(url).ok_or_else(|| BuildError::InvalidUrl(url.to_owned()))
}

fn authorization(token: &str) -> Result<HeaderValue, BuildError> {
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(BuildError::InvalidToken);
    }
    let mut header =
        HeaderValue::try_from(format!("Bearer {token}")).map_err(|_| BuildError::InvalidToken)?;
    header.set_sensitive(true);
    Ok(header)
}

fn parse_roots(
    pems: &[Vec<u8>],
) -> Result<Vec<Certificate<'static>>, Box<dyn std::error::Error + Send + Sync>> {
    let mut roots = Vec::new();
    for pem in pems {
        let pem = trim_pem(pem);
        let certificates: Vec<_> =
            CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>()?;
        if certificates.is_empty() {
            return Err("the text has no line \"-----BEGIN CERTIFICATE-----\"".into());
        }
        for certificate in certificates {
            roots.push(Certificate::from_der(&certificate).to_owned());
            // Check that rustls can parse the certificate, by adding it to a throwaway store.
            // `ureq` would silently skip an invalid certificate instead of reporting an error.
            RootCertStore::empty().add(certificate)?;
        }
    }
    Ok(roots)
}

/// Reads the system's root certificates. Unreadable files are ignored, as long as at least one
/// certificate is found.
fn system_roots() -> Result<Vec<Certificate<'static>>, BuildError> {
    let mut found = rustls_native_certs::load_native_certs();
    if found.certs.is_empty() {
        return Err(BuildError::NoRootCertificates(found.errors.pop().map(Into::into)));
    }
    Ok(found.certs.iter().map(|root| Certificate::from_der(root).to_owned()).collect())
}
