//! A running `thalweg ui`, and a minimal HTTP client for loopback that can also send wrong headers.

#![allow(dead_code, reason = "the benchmark uses only part of this module")]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub(crate) struct Response {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: Vec<u8>,
}

impl Response {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(':'));
        headers.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// Sends one request. `line` is the method and the path.
pub(crate) fn request(address: &str, line: &str, headers: &[String], body: &str) -> Response {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let request = format!("{line} HTTP/1.1\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
    let _ = stream.write_all(request.as_bytes()); // the server may respond before it has read everything
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).unwrap(), 0, "no response to {line}");
    }
    let mut response = Response { status: head[9..12].parse().unwrap(), head, body: Vec::new() };
    response.body = vec![0; response.header("content-length").map_or(0, |len| len.parse().unwrap())];
    stream.read_exact(&mut response.body).unwrap();
    response
}

/// A child process that is killed on drop.
pub(crate) struct Process(pub(crate) Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(crate) struct Ui {
    pub(crate) process: Process,
    pub(crate) address: String,
    pub(crate) token: String,
}

impl Ui {
    pub(crate) fn start(directory: &Path, options: &[&str]) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_thalweg"));
        command
            .arg("-d")
            .arg(directory)
            .args(["--json", "ui", "--listen", "0"])
            .args(if options.contains(&"--max-wait") { &[][..] } else { &["--max-wait", "3m"] })
            .args(options)
            .env("TZ", "UTC");
        let (mut process, mut url) =
            (Process(command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap()), String::new());
        BufReader::new(process.0.stdout.take().unwrap()).read_line(&mut url).unwrap();
        let [address, token] =
            ["\"listening\":\"", "?token="].map(|start| between(&url, start, "\"").pop().unwrap_or_default());
        Ui { process, address, token }
    }

    pub(crate) fn cookie(&self) -> String {
        format!("Cookie: thalweg_{}={}", self.address.rsplit(':').next().unwrap(), self.token)
    }

    pub(crate) fn get(&self, path: &str) -> Response {
        let response =
            request(&self.address, &format!("GET {path}"), &[format!("Host: {}", self.address), self.cookie()], "");
        if let Some(path) = response.header("location") { self.get(path) } else { response }
    }

    pub(crate) fn post(&self, path: &str, form: &str) -> Response {
        let headers = [format!("Host: {}", self.address), format!("Origin: http://{}", self.address), self.cookie()];
        request(&self.address, &format!("POST {path}"), &headers, form)
    }

    /// Returns the HTML of a page that must exist.
    #[track_caller]
    pub(crate) fn page(&self, path: &str) -> String {
        let response = self.get(path);
        assert_eq!(response.status, 200, "{path}: {}", response.text());
        response.text()
    }

    /// Waits until a page contains `text`, and returns it.
    #[track_caller]
    pub(crate) fn page_with(&self, path: &str, text: &str) -> String {
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let page = self.get(path).text();
            if page.contains(text) {
                return page;
            }
            assert!(Instant::now() < deadline, "{path} lacks {text}: {page}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Performs an action, and returns its report.
    #[track_caller]
    pub(crate) fn act(&self, path: &str, form: &str) -> String {
        let response = self.post(path, form);
        assert_eq!(response.status, 303, "{form}: {}", response.text());
        between(&self.page(response.header("location").unwrap()), "id=\"report\">", "</p>").remove(0)
    }
}

/// Returns each text between `start` and the next `end`, with `&amp;` decoded.
pub(crate) fn between(html: &str, start: &str, end: &str) -> Vec<String> {
    html.split(start).skip(1).map(|rest| rest.split(end).next().unwrap().replace("&amp;", "&")).collect()
}

/// Returns the link to the next page, if there is one.
pub(crate) fn next_link(html: &str) -> Option<String> {
    let (before, _) = html.split_once("\" rel=\"next\"")?;
    Some(before.rsplit('"').next()?.replace("&amp;", "&"))
}
