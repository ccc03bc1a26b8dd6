//! The pages in headless Chromium, against a running application.

use std::time::Duration;

use serde_json::json;
use thalweg::{ConsumerConfig, ProducerConfig, ProducerRecord, TopicPartition};

use super::client::Ui;
use super::webdriver::Browser;
use super::{application, committed, fill_orders, kill_job};

#[test]
fn failed_job_is_found_retried_and_seen_to_finish() {
    let (dir, broker) = application();
    let queue = broker.queue("mails").unwrap();
    for payload in ["to: ann", "to: bob", "to: chen"] {
        kill_job(&queue, payload, &format!("the mailbox is full ({payload})"));
    }
    let ui = Ui::start(dir.path(), &[]);
    let Some(browser) = Browser::open(&ui) else { return };
    assert_eq!(browser.evaluate("location.search"), "", "the token must leave the address bar");
    browser.click("mails");
    browser.click("Dead");
    browser.click("to: bob");
    browser.wait_for("#reason", "the mailbox is full (to: bob)");
    browser.click("Retry");
    browser.wait_for("#report", "Put 1 job back into the queue.");
    browser.wait_for("#status", "waiting");

    // The page follows the job without being loaded again.
    browser.evaluate("window.isSamePage = true");
    let job = queue.take(Duration::from_secs(30)).unwrap().unwrap();
    assert_eq!(job.text(), "to: bob");
    job.set_progress("half way").unwrap();
    browser.wait_for("main", "half way");
    job.accept().wait().unwrap();
    browser.wait_for("#status", "done");
    assert_eq!(browser.evaluate("window.isSamePage"), true);

    browser.go("/queues/mails?state=dead");
    browser.click_xpath("//tr[contains(., 'to: ann')]//input");
    browser.click("Discard selected");
    browser.wait_for("h1", "Discard 1 dead letter?");
    // The list may have changed when the user returns to it, so nothing stays selected.
    browser.go_back();
    browser.wait_for("main:not(:has(:checked))", "Discard selected");
    browser.click_xpath("//tr[contains(., 'to: ann')]//input");
    browser.click("Discard selected");
    browser.wait_for("h1", "Discard 1 dead letter?");
    assert_eq!(broker.dead_letters("mails").unwrap().len(), 2);
    browser.click("Discard 1 dead letter");
    browser.wait_for("#report", "Discarded 1 dead letter.");
    assert_eq!(broker.dead_letters("mails").unwrap()[0].letter.value.as_deref(), Some(&b"to: chen"[..]));
    browser.assert_console_is_empty();
}

#[test]
fn topic_is_browsed_and_followed_and_its_group_is_reset() {
    let (dir, broker) = application();
    fill_orders(&broker, 20);
    let ui = Ui::start(dir.path(), &[]);
    let Some(browser) = Browser::open(&ui) else { return };
    browser.press('t');
    browser.wait_for("h1", "Topics");
    browser.press('j');
    browser.press('\n');
    browser.wait_for("tbody", "\"order\":39");
    browser.fill("text", "\"order\":17,\n");
    browser.wait_for("main", "up to the end");
    assert_eq!(browser.evaluate("document.querySelectorAll('tbody tr').length"), 1);
    browser.click_xpath("//tbody//a");
    assert_eq!(browser.wait_for("#payload", "order"), "{\n  \"order\": 17,\n  \"item\": \"pears\"\n}");

    browser.go("/topics/orders");
    browser.click("Follow live");
    browser.wait_for("main", "Stop following");
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    producer.send(ProducerRecord::new("orders", &[0xff, 0, 0x41]).partition(0)).unwrap().wait().unwrap();
    browser.wait_for("tbody tr", "ff 00 41");

    browser.go("/groups/billing");
    browser.click("Reset offsets");
    browser.fill("to", "5");
    browser.click("Preview");
    browser.wait_for("main", "The group reads 30 records again, and skips 0 records.");
    assert_eq!(committed(&broker, "billing"), [20, 20]);
    browser.click("Reset 2 partitions");
    browser.wait_for("#report", "Reset 2 partitions.");
    assert_eq!(committed(&broker, "billing"), [5, 5]);
    browser.assert_console_is_empty();
}

#[test]
fn markup_stays_text_and_every_page_fits_a_phone_in_both_themes() {
    let markup = format!("\"'></pre></title><img id=injected src=x><script>window.ran=1</script>{}", "w".repeat(120));
    let (dir, broker) = application();
    fill_orders(&broker, 1);
    let queue = broker.queue("mails").unwrap();
    let id = queue.job(&markup).key(&markup).header(&markup, &markup).push().wait().unwrap().id;
    queue.take(Duration::from_secs(30)).unwrap().unwrap().reject(&markup).wait().unwrap();
    queue.finished(id).wait().unwrap();
    queue.job(json!({&markup: [&markup]}).to_string()).push().wait().unwrap();
    let running = queue.take(Duration::from_secs(30)).unwrap().unwrap();
    running.set_progress(&markup).unwrap();
    queue.cron(&markup, "0 7 1 1 *", "UTC", "x").unwrap();
    let mut consumer = broker.consumer(ConsumerConfig::new().group_id(&markup).client_id(&markup)).unwrap();
    consumer.commit_sync_offsets(&[(TopicPartition::new("orders", 0), 0.into())]).unwrap();
    consumer.subscribe(&["orders"]).unwrap();
    consumer.poll(Duration::from_secs(1)).unwrap();
    let ui = Ui::start(dir.path(), &[]);
    let Some(browser) = Browser::open(&ui) else { return };

    let encoded: String = markup.bytes().map(|byte| format!("%{byte:02x}")).collect();
    let paths = [
        "/".to_owned(),
        "/queues/mails?state=dead".to_owned(),
        "/queues/mails?state=running".to_owned(),
        "/queues/mails?state=recurring".to_owned(),
        format!("/queues/mails/jobs/{id}"),
        format!("/queues/mails/jobs/{}", running.id()),
        format!("/topics/dlq.mails?text={encoded}"),
        "/topics/dlq.mails/0/0".to_owned(),
        format!("/groups/{encoded}"),
        format!("/groups/{encoded}/reset?to=0"),
    ];
    let mut backgrounds = Vec::new();
    for (width, theme) in [(360, "dark"), (1200, "light")] {
        browser.emulate(width, theme);
        for path in &paths {
            browser.go(path);
            browser.wait_for("main", "<img id=injected src=x><script>");
            let facts = "[!!document.getElementById('injected'), 'ran' in window, innerWidth < document.documentElement.scrollWidth]";
            assert_eq!(browser.evaluate(facts), json!([false, false, false]), "{path} at width {width}");
        }
        backgrounds.push(browser.evaluate("getComputedStyle(document.body).backgroundColor"));
    }
    assert_ne!(backgrounds[0], backgrounds[1]);
    browser.assert_console_is_empty();
}
