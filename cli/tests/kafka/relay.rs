//! A TCP relay on loopback that simulates network failures between clients and a server.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, Weak};
use std::thread;

/// The direction in which the relay drops bytes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Lost {
    Requests,
    /// The server executes requests, but its responses are dropped.
    Answers,
    Both,
}

/// Forwards connections from its own port to a server.
pub(crate) struct Relay {
    port: u16,
    line: Arc<Mutex<Line>>,
}

#[derive(Default)]
struct Line {
    lost: Option<Lost>,
    sockets: Vec<Weak<TcpStream>>,
}

impl Relay {
    pub(crate) fn to(server: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = Relay { port: listener.local_addr().unwrap().port(), line: Arc::default() };
        let line = Arc::downgrade(&relay.line);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Some(line) = line.upgrade() else { return };
                let Ok(server) = TcpStream::connect(("127.0.0.1", server)) else { continue };
                let (client, server) = (Arc::new(client), Arc::new(server));
                line.lock().unwrap().sockets.extend([&client, &server].map(Arc::downgrade));
                for (from, to, way) in [(&client, &server, Lost::Requests), (&server, &client, Lost::Answers)] {
                    let (from, to, line) = (Arc::clone(from), Arc::clone(to), Arc::clone(&line));
                    thread::spawn(move || pass_on(&from, &to, way, &line));
                }
            }
        });
        relay
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// Starts dropping bytes in the given direction. The connections stay open.
    pub(crate) fn cut(&self, lost: Lost) {
        self.line.lock().unwrap().lost = Some(lost);
    }

    /// Ends the failure. Existing connections are closed, because a TCP stream cannot continue after a gap.
    pub(crate) fn mend(&self) {
        let mut line = self.line.lock().unwrap();
        for socket in line.sockets.drain(..).filter_map(|socket| socket.upgrade()) {
            let _ = socket.shutdown(Shutdown::Both); // the peer may have closed already
        }
        line.lost = None;
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.mend();
    }
}

fn pass_on(mut from: &TcpStream, mut to: &TcpStream, way: Lost, line: &Mutex<Line>) {
    let _ = to.set_nodelay(true);
    let mut bytes = vec![0; 64 << 10];
    while let Ok(len @ 1..) = from.read(&mut bytes) {
        let is_lost = line.lock().unwrap().lost.is_some_and(|lost| lost == way || lost == Lost::Both);
        if !is_lost && to.write_all(&bytes[..len]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both); // also ends the opposite direction
}
