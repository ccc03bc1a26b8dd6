//! What the pages offer during and after an outage.

#![cfg(unix)]

use std::time::Duration;

use thalweg::queue::{End, JobStatus, QueueConfig};

use super::application;
use super::client::{Ui, between, next_link};

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn pages_say_why_jobs_wait_and_run_them_now() {
    let (dir, broker) = application();
    let queue = broker.queue_with("mails", QueueConfig::new().retry_backoff(HOUR)).unwrap();
    let failed = queue.job("fails").push().wait().unwrap().id;
    let later = queue.job("later").delay(HOUR).push().wait().unwrap().id;
    let ui = Ui::start(dir.path(), &[]);
    ui.page_with("/queues/mails", "because the queue has no worker");
    queue.run_due(|_| End::Fail("busy".into())).unwrap();
    ui.page_with(&format!("/queues/mails/jobs/{failed}"), "because the next attempt is not due");
    assert!(ui.page_with("/queues/mails", "1 job is failing").contains(">busy</code>"));
    let settings = ui.page("/queues/mails?state=settings");
    assert_eq!(between(&settings, "<dt><code>", "<")[0], "share.retry.backoff.ms");
    assert!(ui.page("/queues/mails?state=retrying").contains("value=\"run-retrying\""));
    assert!(ui.post("/queues/mails", "action=run-retrying").text().contains("Run all retrying jobs now?"));
    assert_eq!(ui.act("/queues/mails", "action=run-retrying&confirmed=1"), "Made 1 job due.");
    ui.act("/queues/mails", &format!("action=run-now&job={later}"));
    assert_eq!(queue.status(later).unwrap(), JobStatus::Waiting);
    assert_eq!(queue.run_due(|_| ()).unwrap(), 2);
}

#[test]
fn dead_letters_are_grouped_filtered_and_retried_by_reason() {
    let (dir, broker) = application();
    let queue = broker.queue("hooks").unwrap();
    queue.push_all(["event"; 180]).unwrap().wait().unwrap();
    let reason = |offset| format!("<b>POST</b> /events/{offset}: status {}", if offset % 3 == 0 { 410 } else { 503 });
    queue.work_until_empty(1, |job| End::Reject(reason(job.offset()))).unwrap();
    let ui = Ui::start(dir.path(), &[]);
    let groups = ui.page_with("/queues/hooks?state=dead&by=reason", "/events/*: status 410");
    assert!(!groups.contains("<b>"));
    assert_eq!(between(&groups, "</a></td><td class=\"number\">", "<"), ["120", "60"]);

    let link = between(&groups, "<tr data-row=\"", "\"").remove(1);
    let pages = std::iter::successors(Some(ui.page(&link)), |page| Some(ui.page(&next_link(page)?)));
    let rows: Vec<_> = pages.flat_map(|page| between(&page, "clip detail\">", "<")).collect();
    assert!(rows.len() == 60 && rows.iter().all(|row| row.ends_with("410")), "{rows:?}");

    let filter = link.rsplit('&').next().unwrap();
    assert!(ui.post("/queues/hooks", &format!("action=discard-all&{filter}")).text().contains("name=\"group\""));
    assert_eq!(
        ui.act("/queues/hooks", &format!("action=discard-all&confirmed=1&{filter}")),
        "Discarded 60 dead letters."
    );
    let report = ui.act("/queues/hooks", "action=retry-all&confirmed=1&reason=events/1:");
    assert_eq!(report, "Put 1 job back into the queue.");
}
