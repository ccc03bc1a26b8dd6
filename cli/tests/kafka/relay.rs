//! A TCP relay on loopback that simulates network failures between clients and a server.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, Weak};
use std::thread;

/// The direction in which the relay drops bytes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum DropDirection {
    Requests,
    /// The server executes requests, but its responses are dropped.
    Responses,
    Both,
}

/// Forwards connections from its own port to a server.
pub(crate) struct Relay {
    port: u16,
    state: Arc<Mutex<RelayState>>,
}

#[derive(Default)]
struct RelayState {
    lost: Option<DropDirection>,
    /// The API key of the request with which a failure begins.
    trigger: Option<(i16, DropDirection)>,
    sockets: Vec<Weak<TcpStream>>,
}

impl RelayState {
    fn drops(&mut self, bytes: &[u8], direction: DropDirection) -> bool {
        // The API key follows the length. A small request to a coordinator arrives in a read of its own.
        let is_request = |key: i16| direction == DropDirection::Requests && bytes.get(4..6) == Some(&key.to_be_bytes());
        if let Some((_, lost)) = self.trigger.take_if(|(key, _)| is_request(*key)) {
            self.lost = Some(lost);
        }
        self.lost.is_some_and(|lost| lost == direction || lost == DropDirection::Both)
    }
}

impl Relay {
    pub(crate) fn to(server: u16) -> Self {
        Relay::with_listener(TcpListener::bind("127.0.0.1:0").unwrap(), server)
    }

    /// Starts a relay on `listener`, whose address a server can advertise before its own port is known.
    pub(crate) fn with_listener(listener: TcpListener, server: u16) -> Self {
        let relay = Relay { port: listener.local_addr().unwrap().port(), state: Arc::default() };
        let state = Arc::downgrade(&relay.state);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let Some(state) = state.upgrade() else { return };
                let Ok(server) = TcpStream::connect(("127.0.0.1", server)) else { continue };
                let (client, server) = (Arc::new(client), Arc::new(server));
                state.lock().unwrap().sockets.extend([&client, &server].map(Arc::downgrade));
                for (from, to, direction) in
                    [(&client, &server, DropDirection::Requests), (&server, &client, DropDirection::Responses)]
                {
                    let (from, to, state) = (Arc::clone(from), Arc::clone(to), Arc::clone(&state));
                    thread::spawn(move || forward(&from, &to, direction, &state));
                }
            }
        });
        relay
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// Starts dropping bytes in the given direction. The connections stay open.
    pub(crate) fn start_dropping(&self, lost: DropDirection) {
        self.state.lock().unwrap().lost = Some(lost);
    }

    /// Like `start_dropping`, but begins with the next request that has this API key.
    pub(crate) fn start_dropping_at(&self, api_key: i16, lost: DropDirection) {
        self.state.lock().unwrap().trigger = Some((api_key, lost));
    }

    /// Ends the failure. Existing connections are closed, because a TCP stream cannot continue after a gap.
    pub(crate) fn restore(&self) {
        let mut state = self.state.lock().unwrap();
        for socket in state.sockets.drain(..).filter_map(|socket| socket.upgrade()) {
            let _ = socket.shutdown(Shutdown::Both); // the peer may have closed already
        }
        state.lost = None;
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.restore();
    }
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, direction: DropDirection, state: &Mutex<RelayState>) {
    let _ = to.set_nodelay(true);
    let mut bytes = vec![0; 64 << 10];
    while let Ok(len @ 1..) = from.read(&mut bytes) {
        if !state.lock().unwrap().drops(&bytes[..len], direction) && to.write_all(&bytes[..len]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both); // also ends the opposite direction
}
