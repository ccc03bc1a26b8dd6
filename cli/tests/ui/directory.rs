//! What the pages show of the application that has the directory open.

use std::fs;

use thalweg::{Broker, BrokerConfig, TopicPartition};

use super::application;
use super::client::{Ui, between};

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

#[test]
fn reset_preview_counts_from_where_the_lag_starts() {
    let (dir, broker) = application();
    super::fill_orders(&broker, 10);
    let partition = TopicPartition::new("orders", 0);
    broker.alter_group_offsets("billing", &[(partition.clone(), 1.into())]).unwrap();
    broker.partition(&partition).unwrap().delete_records(7).unwrap();
    broker.close().unwrap();
    let ui = Ui::start(dir.path(), &[]);
    let effect = |to: &str| {
        between(&ui.page_with(&format!("/groups/billing/reset?to={to}"), "The group reads"), "The group reads ", "<")
    };
    assert_eq!(effect("beginning"), ["10 records again, and skips 0 records."]);
    assert_eq!(effect("end"), ["0 records again, and skips 3 records."]);
}

#[test]
#[cfg(unix)]
fn peak_is_never_below_the_current_figure() {
    let (dir, broker) = application();
    let (queue, ui) = (broker.queue("mails").unwrap(), Ui::start(dir.path(), &[]));
    ui.page_with("/", "data-row=\"mails\"");
    for count in 1..=3 {
        queue.job("job").push().wait().unwrap();
        assert_eq!(between(&ui.page("/queues/mails"), ">peak ", "<")[0], count.to_string());
    }
}

#[test]
fn pages_link_the_topics_of_a_queue_to_it_and_name_the_directory_in_hints() {
    let (dir, broker) = application();
    super::kill_job(&broker.queue("mails").unwrap(), "job", "no");
    broker.close().unwrap();
    let ui = Ui::start(dir.path(), &[]);
    for path in ["/topics", "/topics/mails", "/topics/dlq.mails", "/groups/mails"] {
        ui.page_with(path, "href=\"/queues/mails\"");
    }
    let hint = format!("thalweg -d {} queue push mails hello", dir.path().display());
    assert!(ui.page("/queues/mails").contains(&hint));
}

#[test]
#[cfg(unix)]
fn pages_and_health_show_missed_records_as_text() {
    let (dir, broker) = application();
    super::fill_orders(&broker, 10);
    let partition = TopicPartition::new("orders", 0);
    broker.alter_group_offsets("<b>billing", &[(partition.clone(), 1.into())]).unwrap();
    broker.partition(&partition).unwrap().delete_records(7).unwrap();
    let ui = Ui::start(dir.path(), &[]);
    for path in ["/", "/topics/orders", "/groups/%3Cb%3Ebilling"] {
        let page = ui.page_with(path, "The application has missed 6 records");
        assert!(page.contains("offsets 1 to 6 of orders-0") && !page.contains("<b>"), "{page}");
    }

    let mut health = std::process::Command::new(env!("CARGO_BIN_EXE_thalweg"));
    let output = health.arg("-d").arg(dir.path()).args(["--json", "health"]).output().unwrap();
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(output.status.success() && report["healthy"] == true && report["missed_record_count"] == 6, "{output:?}");
    assert_eq!(report["missed_records"][0]["cause"], "delete_records");
    assert!(String::from_utf8_lossy(&output.stderr).contains("offsets 1 to 6 of orders-0"), "{output:?}");
}

#[test]
#[cfg(unix)]
fn overview_and_health_show_a_full_store_until_it_has_room() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::open_with(dir.path(), BrokerConfig::new().store_max_bytes(Some(1 << 20))).unwrap();
    let mails = broker.queue("mails").unwrap();
    let push = || mails.job(vec![7; 100_000]).push().wait();
    while push().is_ok() {}
    let page = Ui::start(dir.path(), &[]).page_with("/", "id=\"refused\"");
    assert!(page.contains("jobs in mails take") && page.contains("run workers"), "{page}");

    let health = |flags: &[&str]| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_thalweg"));
        let output = command.arg("-d").arg(dir.path()).args(flags).arg("health").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
    };
    let [line, warnings] = health(&[]);
    assert!(line.contains("the store is full, and has refused 1 write"), "{line}");
    assert!(warnings.contains("jobs in mails take"), "{warnings}");

    mails.purge().unwrap();
    push().unwrap();
    let report: serde_json::Value = serde_json::from_str(&health(&["--json"])[0]).unwrap();
    assert!(report["refused_writes"]["count"] == 1 && report["refused_writes"]["store_full"] == false, "{report}");
}
