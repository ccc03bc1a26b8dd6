//! A slow or unreliable link to an S3 server on loopback. The benchmark of the replica includes this file too.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

const PART_BYTES: usize = 16 << 10;

/// What happens to one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Treatment {
    Pass,
    /// It gets `503 SlowDown`.
    Throttle,
    /// It takes effect, and the connection closes after half of the response.
    Break,
    /// It gets no answer.
    Ignore,
}

type Rule = Box<dyn FnMut(&str) -> Treatment + Send>;

pub(crate) struct Relay {
    pub(crate) address: SocketAddr,
    link: Arc<Link>,
}

struct Link {
    server: SocketAddr,
    latency: Duration,
    bytes_per_second: f64,
    /// When the upward and the downward direction are free again. All connections take turns on them.
    free_at: [Mutex<Instant>; 2],
    rule: Mutex<Rule>,
    uploaded_bytes: AtomicU64,
    is_closed: AtomicBool,
}

impl Relay {
    pub(crate) fn start(server: SocketAddr, latency: Duration, bytes_per_second: f64) -> Self {
        assert!(server.ip().is_loopback());
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let (free_at, rule) =
            ([Instant::now(); 2].map(Mutex::new), Mutex::new(Box::new(|_: &str| Treatment::Pass) as _));
        let (uploaded_bytes, is_closed) = Default::default();
        let link = Arc::new(Link { server, latency, bytes_per_second, free_at, rule, uploaded_bytes, is_closed });
        let relay = Relay { address: listener.local_addr().unwrap(), link: Arc::clone(&link) };
        thread::spawn(move || {
            for client in listener.incoming().flatten().take_while(|_| !link.is_closed.load(Ordering::SeqCst)) {
                let link = Arc::clone(&link);
                thread::spawn(move || link.serve(client));
            }
        });
        relay
    }

    /// Lets `rule` decide on each request by its head.
    pub(crate) fn set_rule(&self, rule: impl FnMut(&str) -> Treatment + Send + 'static) {
        *self.link.rule.lock().unwrap() = Box::new(rule);
    }

    /// Returns the bytes of all requests so far, including unfinished ones.
    pub(crate) fn uploaded_bytes(&self) -> u64 {
        self.link.uploaded_bytes.load(Ordering::SeqCst)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.link.is_closed.store(true, Ordering::SeqCst);
        let _ = TcpStream::connect(self.address); // ends the listener's wait
    }
}

impl Link {
    fn transfer(&self, direction: usize, len: usize) {
        let mut free_at = self.free_at[direction].lock().unwrap();
        // A thread that has overslept a little does not lose its share.
        let start = (*free_at).max(Instant::now() - Duration::from_millis(2));
        let end = start + Duration::from_secs_f64(len as f64 / self.bytes_per_second);
        *free_at = end;
        drop(free_at);
        self.uploaded_bytes.fetch_add(if direction == 0 { len as u64 } else { 0 }, Ordering::SeqCst);
        thread::sleep(end.saturating_duration_since(Instant::now()));
    }

    /// Serves one request.
    fn serve(&self, mut client: TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        let (mut reader, mut head) = (BufReader::new(client.try_clone()?), String::new());
        while !head.ends_with("\r\n\r\n") {
            if reader.read_line(&mut head)? == 0 {
                return Ok(());
            }
        }
        self.transfer(0, head.len());
        let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; len.unwrap_or(0)];
        for part in body.chunks_mut(PART_BYTES) {
            reader.read_exact(part)?;
            self.transfer(0, part.len());
        }
        thread::sleep(self.latency);
        let (treatment, mut response) = (self.rule.lock().unwrap()(&head), Vec::new());
        match treatment {
            Treatment::Ignore => return reader.read(&mut [0]).map(drop),
            Treatment::Throttle => {
                let body = "<Error><Code>SlowDown</Code></Error>";
                write!(
                    response,
                    "HTTP/1.1 503 -\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                )?;
            }
            Treatment::Pass | Treatment::Break => {
                let mut server = TcpStream::connect(self.server)?;
                server.write_all(format!("{}\r\nconnection: close\r\n\r\n", head.trim_end()).as_bytes())?;
                let _ = server.write_all(&body); // a server can refuse before it has read everything
                let _ = server.read_to_end(&mut response);
            }
        }
        response.truncate(response.len() / if treatment == Treatment::Break { 2 } else { 1 });
        response.chunks(PART_BYTES).try_for_each(|part| {
            self.transfer(1, part.len());
            client.write_all(part)
        })
    }
}
