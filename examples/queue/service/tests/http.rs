//! Drives the service over HTTP, through a kill and a restart.

use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

struct Service {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
    address: String,
}

impl Service {
    fn start(directory: &Path) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_thalweg-service"));
        let mut process = command.arg(directory).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut service = Service { process, output, address: String::new() };
        service.address = service.wait_for_line("listening on ");
        service
    }

    /// Returns the rest of the next line that starts with `prefix`.
    fn wait_for_line(&mut self, prefix: &str) -> String {
        self.output
            .find_map(|line| Some(line.unwrap().strip_prefix(prefix)?.to_owned()))
            .expect("the service has exited")
    }

    /// Returns the status code and the body of the response.
    fn request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let headers = format!(
            "host: localhost\r\nconnection: close\r\ncontent-type: application/json\r\ncontent-length: {}",
            body.len()
        );
        stream.write_all(format!("{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        (response[9..12].parse().unwrap(), response.split_once("\r\n\r\n").unwrap().1.to_owned())
    }

    fn push(&self, work: &str) -> String {
        let (code, id) = self.request("POST", "/jobs", work);
        assert_eq!(code, 200, "{id}");
        format!("/jobs/{id}")
    }

    /// Polls a job until its status contains `text`.
    fn wait_for_status(&self, job: &str, text: &str) -> String {
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let (_, status) = self.request("GET", job, "");
            if status.contains(text) {
                return status;
            }
            assert!(Instant::now() < deadline, "{status} does not contain {text}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        let _ = self.process.kill();
        self.process.wait().unwrap();
    }
}

#[test]
fn jobs_keep_their_ids_keys_and_outcomes_through_a_kill() {
    const EXPORT: &str = r#"{"Export":{"rows":100000}}"#;
    let dir = tempfile::tempdir().unwrap();
    let service = Service::start(dir.path());
    let mail = service.push(r#"{"Mail":{"to":"ann@example.org"}}"#);
    let undeliverable = service.push(r#"{"Mail":{"to":"bob"}}"#);
    let export = service.push(EXPORT);
    service.wait_for_status(&mail, r#""status":"done""#);
    service.wait_for_status(&undeliverable, r#""status":"dead""#);
    service.wait_for_status(&export, " of 100000");
    assert_eq!(service.request("GET", "/jobs/nonsense", "").0, 400);
    assert_eq!(service.request("GET", "/jobs/1x3k9ab-lp0ql8w0-0-2f", "").0, 404);
    drop(service); // kills it

    let mut service = Service::start(dir.path());
    assert_eq!(service.push(EXPORT), export, "the unfinished export still holds its key");
    service.wait_for_status(&export, r#""status":"running","attempt":2"#);
    service.wait_for_status(&mail, r#""status":"done""#);
    assert!(service.wait_for_status(&undeliverable, r#""status":"dead""#).contains("bob is not an address"));
    service.wait_for_line("cleanup for ");
    assert!(service.request("DELETE", &export, "").1.contains(r#""is_cancel_requested":true"#));
    drop(service);

    let mut service = Service::start(dir.path());
    service.wait_for_status(&export, r#""status":"cancelled""#);
    let next_export = service.push(r#"{"Export":{"rows":1}}"#);
    service.wait_for_status(&next_export, r#""status":"done""#);
    if cfg!(unix) {
        let interrupt = format!("kill -INT {}", service.process.id());
        assert!(Command::new("sh").args(["-c", &interrupt]).status().unwrap().success());
        assert!(service.process.wait().unwrap().success());
    }
}
