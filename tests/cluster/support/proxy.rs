//! A TCP proxy between two servers. The test can break its connections, and inspect their bytes.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

/// Forwards TCP connections to a server. Its threads run until the test program ends.
pub struct Proxy {
    /// The url of the proxy.
    pub url: String,
    connections: Arc<Mutex<Vec<TcpStream>>>,
    capture: Arc<Mutex<Vec<u8>>>,
}

impl Proxy {
    /// Starts a proxy to the server at `url`.
    pub fn to(url: &str) -> Self {
        let server = url.strip_prefix("tcp://").unwrap().to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("tcp://{}", listener.local_addr().unwrap());
        let connections = Arc::new(Mutex::new(Vec::new()));
        let capture = Arc::default();
        let proxy =
            Self { url, connections: Arc::clone(&connections), capture: Arc::clone(&capture) };
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                // If the server is not running, the client's connection is closed.
                let Ok(server) = TcpStream::connect(&server) else { continue };
                let mut connections = connections.lock().unwrap();
                connections.extend([&client, &server].map(|end| end.try_clone().unwrap()));
                forward(client.try_clone().unwrap(), server.try_clone().unwrap(), &capture);
                forward(server, client, &capture);
            }
        });
        proxy
    }

    /// Returns whether this text crossed the proxy.
    pub fn has_carried(&self, text: &str) -> bool {
        self.capture.lock().unwrap().windows(text.len()).any(|bytes| bytes == text.as_bytes())
    }

    /// Breaks all connections. Bytes in flight are lost. Returns `false` if there was no
    /// connection.
    pub fn cut(&self) -> bool {
        let ends = std::mem::take(&mut *self.connections.lock().unwrap());
        let mut was_connected = false;
        for end in ends {
            if end.shutdown(Shutdown::Both).is_ok() {
                was_connected = true;
            }
        }
        was_connected
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream, capture: &Arc<Mutex<Vec<u8>>>) {
    let capture = Arc::clone(capture);
    thread::spawn(move || {
        let mut buffer = [0; 8_192];
        // An error ends the connection, like the end of the stream.
        while let Ok(read @ 1..) = from.read(&mut buffer) {
            capture.lock().unwrap().extend(&buffer[..read]);
            if to.write_all(&buffer[..read]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}
