//! Gives the clients for Rust, Python and JavaScript one interface, so that a test can call any of
//! them.
//!
//! A call is a list of a name and its arguments. Its result is the returned value, or one of these:
//!
//! | result | meaning |
//! |---|---|
//! | `{"Failed": CODE}` | the call failed, and a command was not applied |
//! | `{"Unknown": CODE, "id": ID}` | the command may have been applied |
//! | `"invalid argument"` | the client refused the call |
//! | `"ended"` | the watch yields no more answers |

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use harness::{BOUND, Process, Site};
use raft_service_client::{Error, ProposeError, Watch};
use serde_json::{Value, json};

/// Makes a test for each of these languages from each of these functions, which take a
/// [`Language`].
macro_rules! tests {
    ($languages:tt: $($test:ident),+ $(,)?) => {
        $(mod $test { crate::drivers::tests!(@each $test $languages); })+
    };
    (@each $test:ident [$($language:ident),+]) => {
        $(crate::drivers::tests!(@$language $test);)+
    };
    (@rust $test:ident) => {
        #[test]
        fn rust() {
            super::$test(crate::drivers::Language::Rust);
        }
    };
    (@python $test:ident) => {
        #[test]
        #[ignore = "needs python3; `.ci/run` runs it"]
        fn python() {
            super::$test(crate::drivers::Language::Python);
        }
    };
    (@javascript $test:ident) => {
        #[test]
        #[ignore = "needs node; `.ci/run` runs it"]
        fn javascript() {
            super::$test(crate::drivers::Language::JavaScript);
        }
    };
}
pub(crate) use tests;

#[derive(Clone, Copy, PartialEq)]
pub enum Language {
    Rust,
    Python,
    JavaScript,
}

impl Language {
    /// Returns the command that runs this code beside a copy of the client.
    pub fn script(self, site: &Site, code: &str) -> Command {
        let (interpreter, library, script) = match self {
            Self::Python => ("python3", "raft_service_client.py", "script.py"),
            Self::JavaScript => ("node", "raft-service-client.mjs", "script.mjs"),
            Self::Rust => panic!("Rust runs in the process of the test"),
        };
        let clients = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../clients");
        site.write(library, fs::read(clients.join(library)).unwrap());
        site.write(script, code);
        let mut command = site.command(interpreter);
        command.arg(script);
        command
    }
}

/// Holds one client at a time, and one watch of it.
pub enum Driver {
    Rust(Option<RustClient>),
    Script { process: Process, _site: Site },
}

pub struct RustClient {
    client: raft_service_client::Client<Value, Value, Value, Value>,
    watch: Watch<Value>,
}

impl Driver {
    /// Starts a driver without a client.
    pub fn start(language: Language) -> Self {
        let code = match language {
            Language::Rust => return Self::Rust(None),
            Language::Python => include_str!("drivers/driver.py"),
            Language::JavaScript => include_str!("drivers/driver.mjs"),
        };
        let site = Site::empty();
        let process = Process::spawn(language.script(&site, code).stdin(Stdio::piped()));
        Self::Script { process, _site: site }
    }

    /// Starts a driver, and [creates](Self::create) its client.
    pub fn with_client(language: Language, settings: Value) -> Self {
        let mut driver = Self::start(language);
        assert_eq!(driver.create(settings), Value::Null);
        driver
    }

    /// Replaces the client, and returns `null` if its settings are valid.
    ///
    /// They are its `urls`, and optionally its `token`, the query to `watch`, and its timeout in
    /// `seconds`. A timeout of `null` is the longest possible one.
    pub fn create(&mut self, mut settings: Value) -> Value {
        let fields = settings.as_object_mut().unwrap();
        fields.entry("seconds").or_insert(json!(BOUND.as_secs() / 2));
        fields.entry("watch").or_insert(Value::Null);
        let Self::Rust(client) = self else {
            return self.call(&json!(["create", settings]));
        };
        *client = RustClient::new(&settings);
        if client.is_some() { Value::Null } else { json!("invalid argument") }
    }

    pub fn propose(&mut self, command: &Value) -> Value {
        self.call(&json!(["propose", command]))
    }

    pub fn query(&mut self, query: &Value) -> Value {
        self.call(&json!(["query", query]))
    }

    pub fn next_answer(&mut self) -> Value {
        self.call(&json!(["next"]))
    }

    pub fn call(&mut self, call: &Value) -> Value {
        if let Self::Rust(client) = self {
            return client.as_mut().unwrap().call(call);
        }
        self.begin(call);
        self.result()
    }

    /// Begins a call of a script, and does not wait for its [result](Self::result).
    pub fn begin(&self, call: &Value) {
        self.process().write_line(&call.to_string());
    }

    pub fn result(&self) -> Value {
        self.process().stdout.after("result: ").parse().unwrap()
    }

    fn process(&self) -> &Process {
        let Self::Script { process, .. } = self else { panic!("calls in Rust block") };
        process
    }
}

impl RustClient {
    fn new(settings: &Value) -> Option<Self> {
        let urls = settings["urls"].as_array().unwrap().iter().map(|url| url.as_str().unwrap());
        let timeout = settings["seconds"].as_f64().map_or(Duration::MAX, Duration::from_secs_f64);
        let mut builder = raft_service_client::Client::builder(urls).timeout(timeout);
        if let Some(token) = settings["token"].as_str() {
            builder = builder.token(token);
        }
        let client = builder.build().ok()?;
        let watch = client.watch(&settings["watch"]);
        Some(Self { client, watch })
    }

    fn call(&mut self, call: &Value) -> Value {
        let client = &self.client;
        let argument = &call[1];
        match (call[0].as_str().unwrap(), call[2].as_str()) {
            ("propose", None) => client.propose(argument).unwrap_or_else(describe_proposal),
            ("propose", Some(id)) => match id.parse() {
                Ok(id) => client.propose_once(id, argument).unwrap_or_else(describe_proposal),
                Err(_) => json!("invalid argument"),
            },
            ("propose_answer", _) => client.propose(&client.query(argument).unwrap()).unwrap(),
            ("query", _) => client.query(argument).unwrap_or_else(describe),
            ("new_id", _) => client.new_id().map_or_else(describe, |id| json!(id)),
            ("next", _) => match self.watch.next() {
                Some(item) => item.unwrap_or_else(describe),
                None => json!("ended"),
            },
            _ => panic!("Rust cannot make the call {call}"),
        }
    }
}

fn describe_proposal(error: ProposeError) -> Value {
    match error {
        ProposeError::NotApplied(error) => describe(error),
        ProposeError::Unknown { id, source, .. } => json!({"Unknown": code(source), "id": id}),
    }
}

fn describe(error: Error) -> Value {
    json!({"Failed": code(error)})
}

fn code(error: Error) -> Option<String> {
    if let Error::Service(problem) = error { Some(problem.code) } else { None }
}
