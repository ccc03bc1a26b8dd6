//! The pages at a public URL, behind a reverse proxy.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use super::client::{Process, Ui, request};
use super::webdriver::Browser;
use super::{application, eventually, kill_job};

const TOKEN: &str = "c2VjcmV0+of/the+team==";

fn start(dir: &Path, url: &str, files: &Path) -> Ui {
    fs::write(files.join("token"), format!("\u{feff}{TOKEN}\r\n")).unwrap();
    Ui::start(dir, &["--public-url", url, "--token-file", files.join("token").to_str().unwrap()])
}

#[test]
fn public_url_admits_its_own_host_and_origin_only() {
    let ((dir, broker), files) = (application(), tempfile::tempdir().unwrap());
    broker.queue("mails").unwrap();
    let ui = start(dir.path(), "https://ops.example/thalweg/", files.path());
    let send = |line: &str, headers: &[&str]| {
        request(&ui.address, line, &Vec::from_iter(headers.iter().map(|header| (*header).to_owned())), "action=pause")
    };
    let (host, cookie) = ("Host: ops.example", format!("Cookie: thalweg_80={TOKEN}"));
    let first = send(&format!("GET /thalweg?token={TOKEN}"), &[host]);
    assert_eq!(
        format!("Cookie: {}", first.header("set-cookie").unwrap()),
        format!("{cookie}; Path=/thalweg; Max-Age=2592000; HttpOnly; SameSite=Lax; Secure")
    );
    assert_eq!(first.text().matches("=\"/").count(), first.text().matches("=\"/thalweg/").count());
    let (other_site, navigates) = ("Sec-Fetch-Site: cross-site", "Sec-Fetch-Mode: navigate");
    for (line, headers, status) in [
        ("GET /thalweg/queues/mails", &[host, &cookie][..], 200),
        ("GET /queues/mails", &[host, &cookie], 200), // the proxy has removed the prefix
        ("GET /thalweg/", &[host], 401),
        ("GET /thalweg/", &["Host: other.example", &cookie], 403),
        ("GET /thalweg/", &["Host: ops.example:8443", &cookie], 403),
        ("GET /thalweg/", &[host, &cookie, other_site, navigates, "Sec-Fetch-Dest: document"], 200),
        ("GET /thalweg/", &[host, &cookie, other_site, navigates, "Sec-Fetch-Dest: iframe"], 403),
        ("POST /thalweg/queues/mails", &[host, &cookie, other_site, navigates, "Sec-Fetch-Dest: document"], 403),
        ("POST /thalweg/queues/mails", &[host, &cookie, "Origin: http://ops.example"], 403),
        ("POST /thalweg/queues/mails", &[host, &cookie, "Origin: https://other.example"], 403),
    ] {
        assert_eq!(send(line, headers).status, status, "{line} with {headers:?}");
    }
    assert!(!broker.queue("mails").unwrap().is_paused().unwrap());
    let paused = send("POST /thalweg/queues/mails", &[host, &cookie, "Origin: https://ops.example"]);
    assert!(paused.header("location").unwrap().starts_with("/thalweg/queues/mails?"));
}

#[test]
fn weak_or_missing_token_is_refused() {
    let dir = crate::Directory::new();
    dir.text(&["produce", "t"], b"a\n");
    let file = dir.path().join("token");
    for content in [None, Some(""), Some("short"), Some("two lines of a token\nare not one token")] {
        content.into_iter().for_each(|content| fs::write(&file, content).unwrap());
        let (code, message) = dir.run_failing(&["ui", "--listen", "0", "--token-file", file.to_str().unwrap()]);
        assert!(code == 1 && message.contains("cannot use the token in") && !message.contains("short"), "{message}");
    }
}

/// Starts nginx with TLS on `port`. It serves the pages as `ops.test`, and a link to them as `chat.test`.
fn start_nginx(files: &Path, port: u16, location: &str, link: &str) -> Option<Process> {
    let mut openssl = Command::new("openssl");
    openssl.args(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ops.test -keyout key -out certificate"
            .split(' '),
    );
    openssl.current_dir(files).output().ok()?.status.success().then_some(())?;
    let temporary = String::from_iter(
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|name| format!("{name}_temp_path {name}; ")),
    );
    let config = format!(
        "daemon off; master_process off; pid pid; error_log stderr; events {{}}
         http {{ access_log off; {temporary} ssl_certificate certificate; ssl_certificate_key key;
           server {{ listen 127.0.0.1:{port} ssl; server_name ops.test; location /thalweg/ {{ {location} }} }}
           server {{ listen 127.0.0.1:{port} ssl; server_name chat.test; default_type text/html; return 200 '{link}'; }} }}"
    );
    fs::write(files.join("nginx.conf"), config).unwrap();
    let spawn =
        |program| Command::new(program).arg("-p").arg(files).args(["-c", "nginx.conf"]).stdin(Stdio::null()).spawn();
    let nginx = Process(spawn("nginx").or_else(|_| spawn("/usr/sbin/nginx")).ok()?);
    eventually(|| TcpStream::connect(("127.0.0.1", port)).is_ok());
    Some(nginx)
}

#[test]
fn team_follows_links_from_another_site_and_acts_behind_nginx() {
    // The proxy keeps the prefix and the host, or has nginx's defaults and removes both.
    for location in ["proxy_pass http://UI; proxy_set_header Host $host;", "proxy_pass http://UI/;"] {
        let ((dir, broker), files) = (application(), tempfile::tempdir().unwrap());
        let id = kill_job(&broker.queue("mails").unwrap(), "to: ann", "the mailbox is full");
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let url = format!("https://ops.test:{port}/thalweg");
        let ui = start(dir.path(), &url, files.path());
        let links = format!(
            "<main><a href=\"{url}/?token={TOKEN}\">first</a> <a href=\"{url}/queues/mails/jobs/{id}\">job</a></main>"
        );
        let Some(_nginx) = start_nginx(files.path(), port, &location.replace("UI", &ui.address), &links) else {
            return println!(
                "skip: the web pages are not tested behind a proxy, because nginx or openssl is not installed"
            );
        };
        let Some(browser) = Browser::start(format!("https://chat.test:{port}")) else { return };
        for (link, selector, text) in [("first", "h1", "Overview"), ("job", "#reason", "the mailbox is full")] {
            browser.go("/");
            browser.click(link);
            browser.wait_for(selector, text);
            browser.reload();
            browser.wait_for(selector, text);
        }
        browser.click("Retry");
        browser.wait_for("#report", "Put 1 job back into the queue.");
        broker.queue("mails").unwrap().run_due(|_| {}).unwrap();
        browser.wait_for("#status", "done"); // the script has loaded, and updates the page
        browser.press('q');
        browser.wait_for("h1", "Queues");
        browser.assert_console_is_empty();

        // A link to pages on loopback has the same problem, with their strict cookie.
        let local = Ui::start(dir.path(), &[]);
        browser.go("/");
        browser.evaluate(&format!(
            "document.querySelector('a').href = 'http://{}/queues?token={}'",
            local.address, local.token
        ));
        browser.click("first");
        browser.wait_for("h1", "Queues");
        eventually(|| browser.try_evaluate("document.referrer.includes('127.0.0.1')") == Ok(true.into()));
        browser.reload();
        browser.wait_for("h1", "Queues");
    }
}
