//! HTTP/1.1 for the parts of the lab that need to see or change single messages.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};
use ureq::Agent;

/// Returns an ordinary client, for status requests.
pub fn agent() -> Agent {
    let timeout = Some(Duration::from_secs(10));
    Agent::config_builder().proxy(None).timeout_global(timeout).build().new_agent()
}

/// A request or a response. Its body must not be chunked.
pub struct Message {
    /// The first line and the headers, without line breaks.
    head: Vec<String>,
    body: Vec<u8>,
}

impl Message {
    pub async fn read(stream: &mut (impl AsyncBufRead + Unpin)) -> Result<Self> {
        let mut message = Self { head: Vec::new(), body: Vec::new() };
        loop {
            let mut line = String::new();
            stream.read_line(&mut line).await?;
            let line = line.strip_suffix("\r\n").context("the connection was closed")?;
            if line.is_empty() {
                break;
            }
            message.head.push(line.to_owned());
        }
        ensure!(!message.head.is_empty(), "the message has no head");
        ensure!(message.header("transfer-encoding").is_none(), "the body is chunked");
        let length = message.header("content-length").unwrap_or("0").parse()?;
        message.body.resize(length, 0);
        stream.read_exact(&mut message.body).await?;
        Ok(message)
    }

    /// Returns the status of a response.
    pub fn status(&self) -> Result<u16> {
        Ok(self.head[0].split(' ').nth(1).context("the response has no status")?.parse()?)
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.head.iter().find_map(|line| value_of(name, line))
    }

    pub fn remove_header(&mut self, name: &str) {
        self.head.retain(|line| value_of(name, line).is_none());
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        [self.head.join("\r\n").as_bytes(), b"\r\n\r\n", &self.body].concat()
    }
}

fn value_of<'a>(name: &str, line: &'a str) -> Option<&'a str> {
    let (found, value) = line.split_once(':')?;
    found.eq_ignore_ascii_case(name).then_some(value.trim())
}
