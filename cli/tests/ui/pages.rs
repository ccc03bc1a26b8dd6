//! The content of pages and the effects of actions, without a browser.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thalweg::queue::{JobStatus, QueueConfig, ShareConsumerConfig};
use thalweg::{Broker, ConsumerConfig, ProducerConfig, ProducerRecord, TopicConfig, TopicPartition};

use super::client::{Ui, between, next_link};
use super::{application, committed, fill_orders, kill_job};

fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let read = |path: PathBuf| {
        if path.is_dir() { files(&path) } else { BTreeMap::from([(path.clone(), std::fs::read(path).unwrap())]) }
    };
    std::fs::read_dir(dir).unwrap().flat_map(|entry| read(entry.unwrap().path())).collect()
}

fn letters(ui: &Ui) -> Vec<String> {
    between(&ui.page("/queues/mails?state=dead"), "name=\"letter\" value=\"", "\"")
}

#[test]
fn closed_directory_is_shown_unchanged_and_the_application_can_start_and_stop() {
    let (dir, broker) = application();
    fill_orders(&broker, 3);
    let queue = broker.queue("mails").unwrap();
    let dead = kill_job(&queue, "dead payload", "mailbox is full");
    let waiting = queue.job("waiting payload").push().wait().unwrap().id;
    queue.job("later payload").delay(Duration::from_secs(86_400)).push().wait().unwrap();
    queue.cron("digest", "0 7 1 1 *", "UTC", "x").unwrap();
    queue.pause().unwrap();
    let expected = [
        ("/".to_owned(), "billing"),
        ("/queues".to_owned(), "paused"),
        ("/queues/mails".to_owned(), "waiting payload"),
        ("/queues/mails?state=scheduled".to_owned(), "later payload"),
        ("/queues/mails?state=dead".to_owned(), "mailbox is full"),
        ("/queues/mails?state=recurring".to_owned(), "0 7 1 1 *"),
        (format!("/queues/mails/jobs/{dead}"), "dead payload"),
        (format!("/queues/mails/jobs/{waiting}"), "waiting payload"),
        ("/topics".to_owned(), "orders"),
        ("/topics/orders".to_owned(), "customer-5"),
        ("/topics/orders?tab=partitions".to_owned(), "End offset"),
        ("/topics/orders?tab=settings".to_owned(), "retention.ms"),
        ("/topics/orders/1/2".to_owned(), "customer-5"),
        ("/groups/billing".to_owned(), "Lag per partition"),
    ];
    broker.close().unwrap();
    let before = files(dir.path());
    let ui = Ui::start(dir.path(), &[]);
    let check_pages = |state: &str| {
        ui.page_with("/", state);
        for (path, text) in &expected {
            assert!(ui.page(path).contains(text), "{state}: {path} lacks {text}");
        }
        ui.page_with("/groups/billing/reset?to=1h+ago", "reads 6 records again");
    };
    check_pages(">Not running<");
    assert!(files(dir.path()) == before, "viewing has changed the directory");

    let broker = Broker::open(dir.path()).unwrap();
    check_pages("class=\"state done\"");
    broker.close().unwrap();
    assert!(ui.page("/queues/mails").contains(">Not running<"));
    check_pages(">Not running<");
}

#[test]
fn action_works_right_after_the_application_has_ended() {
    let (dir, broker) = application();
    broker.queue("mails").unwrap();
    let ui = Ui::start(dir.path(), &[]);
    ui.page_with("/queues/mails", "class=\"state done\"");
    broker.close().unwrap();
    assert!(ui.act("/queues/mails", "action=pause").starts_with("Paused."));
}

#[test]
fn actions_ask_first_and_report_their_effect_whether_or_not_the_application_runs() {
    for is_running in [true, false] {
        let (dir, broker) = application();
        fill_orders(&broker, 5);
        let queue = broker.queue("mails").unwrap();
        let dead: Vec<_> = (0..6).map(|number| kill_job(&queue, format!("job {number}"), "no")).collect();
        let waiting = queue.job("waiting").push().wait().unwrap().id;
        let broker = if is_running { Some(broker) } else { broker.close().map(|()| None).unwrap() };
        let ui = Ui::start(dir.path(), &[]);
        let (path, newest) = ("/queues/mails", letters(&ui));

        for (form, question) in [
            (format!("action=discard&letter={}&letter={}", newest[0], newest[1]), "Discard 2 dead letters?"),
            ("action=discard-all".to_owned(), "Discard all 6 dead letters?"),
            ("action=retry-all".to_owned(), "Retry all 6 dead letters?"),
            (format!("action=cancel&job={waiting}"), "Cancel this job?"),
        ] {
            assert!(ui.post(path, &form).text().contains(question), "{form}");
        }
        assert_eq!(letters(&ui), newest);
        let discard = format!("action=discard&letter={}&letter={}&confirmed=1", newest[0], newest[1]);
        assert_eq!(ui.act(path, &discard), "Discarded 2 dead letters.");
        let retry = format!("only={}&letter={}", newest[2], newest[3]);
        assert_eq!(ui.act(path, &retry), "Put 1 job back into the queue.");
        assert_eq!(ui.act(path, &retry), "Nothing was retried: no such dead letter is left.");
        assert_eq!(letters(&ui), newest[3..]);
        assert_eq!(ui.act(path, "action=retry-all&confirmed=1"), "Put 3 jobs back into the queue.");
        assert!(ui.page(&format!("{path}/jobs/{}", dead[0])).contains("job 0"));
        assert_eq!(ui.act(path, &format!("action=cancel&job={waiting}&confirmed=1")), "The job is cancelled.");
        assert!(ui.act(path, "action=pause").starts_with("Paused.") && ui.page(path).contains(">Resume<"));
        assert_eq!(ui.post("/queues/orders", "action=pause").status, 404, "a topic must not become a queue");

        let preview =
            || format!("plan={}", between(&ui.page("/groups/billing/reset?to=-2"), "name=\"plan\" value=\"", "\"")[0]);
        let (plan, outdated) = (preview(), preview());
        assert_eq!(
            ui.act("/groups/billing/reset", &plan),
            "Reset 2 partitions. The group reads 4 records again, and skips 0 records."
        );
        assert!(ui.post("/groups/billing/reset", &plan).text().contains("has been used"));
        assert!(ui.post("/groups/billing/reset", &outdated).text().contains("changed since the preview"));

        let broker = broker.unwrap_or_else(|| Broker::open(dir.path()).unwrap());
        let queue = broker.queue("mails").unwrap();
        let statuses: Vec<_> = dead.iter().map(|id| queue.status(*id).unwrap().name()).collect();
        assert_eq!(statuses, ["waiting", "waiting", "waiting", "waiting", "dead", "dead"]);
        assert_eq!((queue.status(waiting).unwrap(), queue.is_paused().unwrap()), (JobStatus::Cancelled, true));
        assert_eq!((committed(&broker, "billing"), broker.dead_letters("mails").unwrap().len()), (vec![3, 3], 0));
    }
}

#[test]
fn continued_search_finds_each_match_once() {
    let (dir, broker) = application();
    fill_orders(&broker, 700);
    let ui = Ui::start(dir.path(), &[]);
    let search = |query: &str| {
        let (mut next, mut orders) = (Some(format!("/topics/orders?{query}")), Vec::<i64>::new());
        while let Some(path) = next {
            let page = ui.page(&path);
            orders.extend(between(&page, "order&quot;:", ",").iter().map(|order| order.parse::<i64>().unwrap()));
            next = next_link(&page);
        }
        orders.sort_unstable();
        orders
    };
    assert_eq!(search("key=customer-3"), Vec::from_iter((3..1400).step_by(7)));
    assert_eq!(search("text=%3A139"), [139, 1390, 1391, 1392, 1393, 1394, 1395, 1396, 1397, 1398, 1399]);
    assert_eq!(search("from=640&partition=1"), Vec::from_iter((1281..1400).step_by(2)));
    assert_eq!(search("from=+1,000&partition=+"), [0; 0]);
    assert_eq!(search("from=-2"), [1396, 1397, 1398, 1399]);
    assert_eq!(search("from=1h+ago").len(), 1400);
    assert_eq!(search("partition=0"), Vec::from_iter((1300..1400).step_by(2)));
}

#[test]
fn search_through_a_missing_segment_stops_within_its_budget() {
    let (dir, broker) = application();
    broker.create_topic("t", 1, TopicConfig::new().segment_bytes(1 << 20)).unwrap();
    let producer = broker.producer(ProducerConfig::new()).unwrap();
    producer.send_all((0..300_000).map(|_| ProducerRecord::new("t", "v"))).unwrap().wait().unwrap();
    drop(producer);
    broker.close().unwrap();
    let files = std::fs::read_dir(dir.path().join("t-0")).unwrap().map(|entry| entry.unwrap().path());
    let mut segments: Vec<_> = files.filter(|path| path.extension().is_some_and(|name| name == "log")).collect();
    segments.sort();
    std::fs::remove_file(&segments[1]).unwrap();
    let base = |index: usize| segments[index].file_stem().unwrap().to_str().unwrap().parse::<i64>().unwrap();
    let ui = Ui::start(dir.path(), &[]);
    let next = next_link(&ui.page(&format!("/topics/t?from={}", base(1)))).unwrap();
    let at: i64 = next.rsplit('=').next().unwrap().parse().unwrap();
    assert!((base(1) + 1..base(2)).contains(&at), "{next}");
}

#[test]
fn large_and_binary_values_are_truncated_and_can_be_downloaded() {
    let (dir, broker) = application();
    let (text, binary) = ("é".repeat(400_000), Vec::from_iter((0..=255).cycle().take(900_000)));
    let queue = broker.queue("blobs").unwrap();
    let ids = [text.as_bytes(), &binary].map(|payload| queue.job(payload).push().wait().unwrap().id);
    let ui = Ui::start(dir.path(), &[]);
    for (offset, (payload, shown)) in [(text.as_bytes(), "ééé"), (&binary, "000010  10 11 12")].into_iter().enumerate()
    {
        for path in [format!("/queues/blobs/jobs/{}", ids[offset]), format!("/topics/blobs/0/{offset}")] {
            let page = ui.page(&path);
            assert!(page.len() < 100_000 && page.contains(shown) && page.contains("Download all of it"), "{path}");
            let download = ui.get(&format!("{path}?download=1"));
            assert!(download.body == payload && download.header("content-type") == Some("application/octet-stream"));
        }
    }
    assert!(ui.page("/queues/blobs").len() < 20_000 && ui.page("/topics/blobs").len() < 20_000);
}

#[test]
fn group_with_any_name_has_a_page() {
    let (dir, broker) = application();
    fill_orders(&broker, 1);
    let names = ["..", ".", "~.", "a/reset", "ü ?#%2F&", "\u{202e}x"];
    for name in names {
        let mut consumer = broker.consumer(ConsumerConfig::new().group_id(name)).unwrap();
        consumer.commit_sync_offsets(&[(TopicPartition::new("orders", 0), 0.into())]).unwrap();
    }
    let ui = Ui::start(dir.path(), &[]);
    let links = between(&ui.page("/groups"), "href=\"/groups/", "\"");
    assert!(links.len() == names.len() + 1 && links.iter().all(|link| !link.starts_with('.')), "{links:?}");
    let titles = Vec::from_iter(
        links.iter().map(|link| between(&ui.page(&format!("/groups/{link}")), "<h1>", "</h1>").remove(0)),
    );
    assert_eq!(titles, [".", "..", "a/reset", "billing", "~.", "ü ?#%2F&", "\\u202ex"]);
}

#[test]
fn invalid_requests_get_a_reason() {
    let (dir, broker) = application();
    fill_orders(&broker, 1);
    broker.queue("mails").unwrap();
    let ui = Ui::start(dir.path(), &[]);
    for (path, status, reason) in [
        ("/nothing", 404, "no page"),
        ("/queues/orders", 404, "no queue orders"),
        ("/queues/mails?state=done", 400, "no state done"),
        ("/queues/mails?after=x", 400, "invalid position"),
        ("/queues/mails/jobs/x", 400, "invalid job id"),
        ("/queues/mails/jobs/1-2-3-4", 400, "another queue"),
        ("/queues/mails/dead/0_0_0", 404, "retried or discarded"),
        ("/queues/mails?after=2147483647_9223372036854775807_0", 200, "No jobs on this page"),
        ("/queues/mails?state=dead&after=0_-9223372036854775808_0", 200, "No jobs on this page"),
        ("/topics/..%2Forders", 404, "Not found"),
        ("/topics/orders/0/-1", 404, "no record"),
        ("/topics/orders/7/0", 404, "Not found"),
        ("/topics/orders?partition=2", 200, "partitions 0 to 1"),
        ("/topics/orders?from=1798000000", 200, "the offsets end at"),
        ("/topics/orders?from=whenever", 200, "invalid position"),
        ("/topics/orders?tab=partitions&page=18446744073709551615", 200, "End offset"),
        ("/groups/nobody", 404, "no group nobody"),
        ("/groups/billing/reset?to=1&topic=other", 200, "unknown topic other"),
    ] {
        let response = ui.get(path);
        assert!(
            response.status == status && response.text().contains(reason),
            "{path}: {} {}",
            response.status,
            response.text()
        );
    }
    assert_eq!(ui.post("/queues/mails", "action=retry").status, 400);
    assert_eq!(ui.post("/queues/mails", &"x".repeat(70_000)).status, 413);
}

#[test]
fn overview_shows_the_damage_that_recovery_has_reported() {
    let (dir, broker) = application();
    broker.create_topic("orders", 1, TopicConfig::new()).unwrap();
    broker
        .producer(ProducerConfig::new())
        .unwrap()
        .send(ProducerRecord::new("orders", "pears"))
        .unwrap()
        .wait()
        .unwrap();
    assert!(!Ui::start(dir.path(), &[]).page("/").contains("damage"));
    broker.close().unwrap();
    std::fs::write(dir.path().join("meta.properties"), "garbage").unwrap();
    let _broker = Broker::open(dir.path()).unwrap();
    let page = Ui::start(dir.path(), &[]).page("/");
    assert!(page.contains("Recovery has found damage") && page.contains("meta.properties"), "{page}");
}

#[test]
fn windows_text_and_blank_payloads_are_readable() {
    let (dir, broker) = application();
    let queue = broker.queue("mails").unwrap();
    let text = kill_job(&queue, "one\r\ntwo\rthree", "550 no\r\nsuch user");
    let json = kill_job(&queue, "\u{feff}{\"a\":1}", "no");
    kill_job(&queue, " \n", "no");
    let ui = Ui::start(dir.path(), &[]);
    let page = ui.page(&format!("/queues/mails/jobs/{text}"));
    assert!(page.contains("one\ntwo\\u000dthree") && page.contains("550 no\nsuch user"), "{page}");
    assert!(ui.page(&format!("/queues/mails/jobs/{json}")).contains("json-key"));
    assert!(ui.page("/queues/mails?state=dead").contains(">white space<"));
}

#[test]
fn topic_with_only_aborted_records_is_not_shown_as_unused() {
    let (dir, broker) = application();
    broker.create_topic("orders", 1, TopicConfig::new()).unwrap();
    let producer = broker.producer(ProducerConfig::new().transactional_id("shop")).unwrap();
    producer.init_transactions().unwrap();
    producer.begin_transaction().unwrap();
    producer.send(ProducerRecord::new("orders", "pears")).unwrap().wait().unwrap();
    producer.abort_transaction().unwrap();
    let page = Ui::start(dir.path(), &[]).page("/topics/orders");
    assert!(page.contains("no committed records") && !page.contains("pears"), "{page}");
}

#[test]
fn discarding_all_spares_later_letters_and_those_of_another_queue() {
    let (dir, broker) = application();
    let shared = || QueueConfig::new().group(ShareConsumerConfig::new().errors_deadletterqueue_topic_name("failed"));
    broker.create_topic("failed", 1, TopicConfig::new()).unwrap();
    let [mails, other] = ["mails", "other"].map(|name| broker.queue_with(name, shared()).unwrap());
    kill_job(&mails, "asked about", "no");
    kill_job(&other, "of another queue", "no");
    let ui = Ui::start(dir.path(), &[]);
    let until =
        between(&ui.post("/queues/mails", "action=discard-all").text(), "name=\"until\" value=\"", "\"").remove(0);
    std::thread::sleep(Duration::from_millis(2));
    kill_job(&mails, "later", "no");
    assert_eq!(
        ui.act("/queues/mails", &format!("action=discard-all&until={until}&confirmed=1")),
        "Discarded 1 dead letter."
    );
    let left =
        Vec::from_iter(broker.dead_letters("failed").unwrap().into_iter().map(|dead| dead.letter.value.unwrap()));
    assert_eq!(left, [&b"of another queue"[..], b"later"]);
}

#[test]
fn later_page_of_a_preview_shows_and_applies_the_same_plan() {
    let (dir, broker) = application();
    broker.create_topic("wide", 60, TopicConfig::new()).unwrap();
    broker
        .alter_group_offsets(
            "g",
            &Vec::from_iter((0..60).map(|number| (TopicPartition::new("wide", number), 0.into()))),
        )
        .unwrap();
    let ui = Ui::start(dir.path(), &[]);
    let next = next_link(&ui.page("/groups/g/reset?to=end")).unwrap();
    broker
        .producer(ProducerConfig::new())
        .unwrap()
        .send(ProducerRecord::new("wide", "new").partition(0))
        .unwrap()
        .wait()
        .unwrap();
    let plan = between(&ui.page(&next), "name=\"plan\" value=\"", "\"").remove(0);
    ui.act("/groups/g/reset", &format!("plan={plan}"));
    assert_eq!(committed(&broker, "g"), [0; 60]);
}

#[test]
fn lag_in_an_unavailable_partition_is_shown_as_unknown() {
    let (dir, broker) = application();
    broker.create_topic("orders", 1, TopicConfig::new()).unwrap();
    broker.alter_group_offsets("billing", &[(TopicPartition::new("orders", 0), 0.into())]).unwrap();
    broker.close().unwrap();
    std::fs::remove_dir_all(dir.path().join("orders-0")).unwrap();
    for is_running in [false, true] {
        let _broker = is_running.then(|| Broker::open(dir.path()).unwrap());
        let ui = Ui::start(dir.path(), &[]);
        for path in ["/", "/groups", "/groups/billing", "/topics"] {
            let page = ui.page(path);
            assert!(page.contains(">unknown<"), "{path}: {page}");
        }
    }
}

#[test]
fn possible_loss_is_shown_by_commands_and_pages_until_it_is_cleared() {
    let dir = crate::Directory::new();
    dir.text(&["produce", "t"], b"one\n");
    // The guard of a journal without the journal shows that it was deleted.
    let data = dir.path().join("data");
    std::fs::remove_file(data.join(".kafka_cleanshutdown")).unwrap();
    std::fs::create_dir(data.join(".kafka_cleanshutdown")).unwrap();
    let warns =
        |command: &[&str]| String::from_utf8(dir.run_with(command, b"").stderr).unwrap().contains("possible loss");
    assert!(warns(&["produce", "t"]) && warns(&["topics"]) && warns(&["consume", "t"]));
    assert_eq!(dir.run_failing(&["losses"]).0, 3);

    let _application = Broker::open(&data).unwrap();
    let ui = Ui::start(&data, &[]);
    let pages_that_warn = || ["/", "/topics/t"].iter().filter(|path| ui.page(path).contains("possible loss")).count();
    assert_eq!(pages_that_warn(), 2);
    assert!(dir.text(&["losses", "--clear", "--json"], b"").contains(r#""file":"thalweg.journal""#));
    assert_eq!((pages_that_warn(), warns(&["topics"])), (0, false));
    assert_eq!(dir.text(&["losses"], b""), "no possible loss is on record\n");
}

#[test]
fn only_pages_that_wait_for_news_reload_without_scripts() {
    let (dir, broker) = application();
    fill_orders(&broker, 3);
    kill_job(&broker.queue("mails").unwrap(), "job", "no");
    let ui = Ui::start(dir.path(), &[]);
    let reloads = |path| ui.page(path).contains(r#"<noscript><meta http-equiv="refresh""#);
    assert_eq!(
        ["/topics/orders?follow=1", "/topics/orders", "/queues/mails?state=dead"].map(reloads),
        [true, false, false]
    );
}
