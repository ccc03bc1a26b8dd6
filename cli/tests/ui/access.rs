//! Which requests are admitted.

use super::client::{Ui, request};
use super::{application, fill_orders, kill_job};
use crate::Directory;

#[test]
fn requests_need_the_token_a_loopback_host_and_no_foreign_origin() {
    let (dir, broker) = application();
    let queue = broker.queue("mails").unwrap();
    let ui = Ui::start(dir.path(), &[]);
    let (host, cookie, with_token) =
        (format!("Host: {}", ui.address), ui.cookie(), format!("/queues/mails?token={}", ui.token));
    let send = |line: &str, headers: &[&str]| {
        request(&ui.address, line, &Vec::from_iter(headers.iter().map(|header| (*header).to_owned())), "action=pause")
    };
    let wrong_cookie = format!("{}0", &cookie[..cookie.len() - 2]);
    for (line, headers, status) in [
        ("GET /", &[&*host][..], 401),
        ("GET /assets/app.js", &[&host], 401),
        ("GET /missing", &[&host], 401),
        ("GET /?token=", &[&host], 401),
        ("GET /", &[&host, &wrong_cookie], 401),
        ("GET /", &[&cookie], 403),
        (&format!("GET {with_token}"), &["Host: thalweg.example"], 403),
        (&format!("GET {with_token}"), &["Host: 127.0.0.1.example"], 403),
        (&format!("GET {with_token}"), &["Host: localhost:9000"], 200), // a tunnel
        (&format!("GET {with_token}"), &["Host: [::1]:9000"], 200),
        ("GET /", &[&host, &cookie, "Origin: http://site.example"], 403),
        ("GET /queues/mails?action=pause&confirmed=1", &[&host, &cookie], 200),
        ("GET /", &[&host, &cookie, "Sec-Fetch-Site: same-site"], 403),
        ("POST /queues/mails", &[&host], 401),
        ("POST /queues/mails", &[&host, &cookie], 403),
        ("POST /queues/mails", &[&host, &cookie, "Origin: null"], 403),
        ("POST /queues/mails", &[&host, &cookie, "Origin: http://127.0.0.1:1"], 403),
        ("PUT /queues/mails", &[&host, &cookie, &format!("Origin: http://{}", ui.address)], 405),
    ] {
        let response = send(line, headers);
        assert_eq!(response.status, status, "{line} with {headers:?}");
        assert!(
            response.header("content-security-policy").unwrap().starts_with("default-src 'none'; script-src 'self'")
        );
        assert!(status == 200 || !response.text().contains(&ui.token));
    }
    assert!(!queue.is_paused().unwrap());

    let set_cookie = send(&format!("GET {with_token}"), &[&host]).header("set-cookie").unwrap().to_owned();
    assert_eq!(format!("Cookie: {set_cookie}"), format!("{cookie}; Path=/; HttpOnly; SameSite=Strict"));
    assert_eq!(send(&format!("POST {with_token}"), &[&host]).status, 303);
    assert!(queue.is_paused().unwrap());
    assert_ne!(Ui::start(dir.path(), &[]).token, ui.token);
}

#[test]
fn read_only_removes_and_refuses_every_action() {
    let (dir, broker) = application();
    fill_orders(&broker, 1);
    let id = kill_job(&broker.queue("mails").unwrap(), "x", "no");
    let ui = Ui::start(dir.path(), &["--read-only"]);
    for path in ["/queues/mails?state=dead", &format!("/queues/mails/jobs/{id}"), "/groups/billing"] {
        let page = ui.page(path);
        assert!(!page.contains("method=\"post\"") && !page.contains("/reset"), "{path}");
    }
    for (path, form) in [("/queues/mails", "action=discard-all&confirmed=1"), ("/groups/billing/reset", "plan=1")] {
        assert_eq!(ui.post(path, form).status, 403);
    }
    assert_eq!(broker.dead_letters("mails").unwrap().len(), 1);
}

#[test]
fn command_refuses_other_addresses_and_a_missing_directory() {
    let dir = Directory::new();
    let (code, message) = dir.run_failing(&["ui", "--listen", "0.0.0.0:0"]);
    assert!(code == 2 && message.contains("ssh -L"), "{message}");
    assert!(dir.run_failing(&["ui", "--listen", "0"]).1.contains("there is no directory"));
}
