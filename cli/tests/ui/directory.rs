//! What the pages show of the application that has the directory open.

use std::fs;

use thalweg::Broker;

use super::application;
use super::client::Ui;

#[test]
#[cfg(unix)]
fn overview_shows_the_recovery_of_an_application_that_has_restarted_at_once() {
    let (dir, broker) = application();
    let ui = Ui::start(dir.path(), &[]);
    ui.page_with("/", "opened new directory");
    broker.close().unwrap();
    let _restarted = Broker::open(dir.path()).unwrap();
    ui.page_with("/", "opened after a clean close");
}

#[test]
#[cfg(unix)]
fn deletion_that_recovery_has_completed_is_not_shown_as_damage() {
    let (dir, broker) = application();
    broker.close().unwrap();
    fs::create_dir(dir.path().join(format!("old-0.{}-delete", "0".repeat(32)))).unwrap();
    let _broker = Broker::open(dir.path()).unwrap();
    let page = Ui::start(dir.path(), &[]).page_with("/", "removed: old-0");
    assert!(!page.contains("found damage"), "{page}");
}

#[test]
fn first_page_does_not_wait_for_the_figures_of_a_closed_directory() {
    let (dir, broker) = application();
    super::fill_orders(&broker, 3);
    broker.queue("mails").unwrap().push("job").unwrap().wait().unwrap();
    broker.close().unwrap();
    // Opening the partition blocks, because this pipe has no writer.
    let metadata = dir.path().join("orders-0/partition.metadata");
    fs::remove_file(&metadata).unwrap();
    if !std::process::Command::new("mkfifo").arg(&metadata).status().is_ok_and(|status| status.success()) {
        return println!("skipped: there is no mkfifo");
    }
    let ui = Ui::start(dir.path(), &["--max-wait", "0"]);
    let page = ui.page_with("/", "data-row=\"mails\"");
    assert!(page.contains("id=\"reading\"") && page.contains("Reading the groups"), "{page}");
    assert_eq!((ui.get("/queues/mails").status, ui.get("/groups/billing").status), (200, 503));
}
