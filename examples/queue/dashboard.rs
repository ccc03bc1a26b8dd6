//! A small shop that keeps a data directory busy, so that `thalweg ui` has something to show.
//!
//! ```text
//! cargo run --example dashboard     # runs until Ctrl-C
//! thalweg -d thalweg-demo ui        # in another terminal
//! ```
//!
//! The first argument is another directory, and the second the number of seconds to run.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGINT, SIGTERM};
use thalweg::queue::{Delivery, End, JobId, Priority, Queue, QueueConfig};
use thalweg::{AutoOffsetReset, Broker, ConsumerConfig, Producer, ProducerConfig, ProducerRecord, Result, TopicConfig};

const CUSTOMERS: [&str; 7] = ["ann", "bob", "chen", "dara", "emil", "farah", "gus"];
const PRODUCTS: [&str; 5] = ["pears", "quinces", "plums", "walnuts", "figs"];

fn main() -> std::result::Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let directory = arguments.next().unwrap_or("thalweg-demo".to_owned());
    let duration = arguments.next().map_or(Ok(u64::MAX), |seconds| seconds.parse()).map(Duration::from_secs)?;
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&stop))?;
    }

    let broker = Broker::open(&directory)?;
    broker.create_topic_if_missing("orders", 4, TopicConfig::new())?;
    let orders = broker.producer(ProducerConfig::new())?;
    let mails = broker.queue_with("mails", QueueConfig::new().max_attempts(3))?;
    let (invoices, exports) = (broker.queue("invoices")?, broker.queue("exports")?);
    mails.cron("daily-digest", "0 7 * * *", "Europe/Berlin", r#"{"template":"digest"}"#)?;
    exports.cron("sales-report", "* * * * *", "UTC", r#"{"report":"sales"}"#)?;
    println!("The shop is open. Run `thalweg -d {directory} ui` in another terminal, and press Ctrl-C here to stop.");

    let started = Instant::now();
    let is_open = || !stop.load(Ordering::Relaxed) && started.elapsed() < duration;
    thread::scope(|scope| {
        let workers = [
            scope.spawn(|| mails.work(2, send_mail)),
            scope.spawn(|| invoices.work(1, |_| thread::sleep(Duration::from_millis(130)))),
            scope.spawn(|| exports.work(1, export)),
            scope.spawn(|| consume(&broker, "billing", Duration::from_millis(20), &is_open)),
            scope.spawn(|| consume(&broker, "analytics", Duration::from_millis(125), &is_open)),
        ];
        let mut sold = Ok(());
        for number in (0..).take_while(|_| is_open()) {
            sold = sell(number, &orders, &mails, &invoices, &exports);
            if sold.is_err() {
                break;
            }
            // Customers come in waves, so that the backlogs grow and shrink.
            thread::sleep(Duration::from_secs_f64(0.15 - 0.1 * (started.elapsed().as_secs_f64() / 8.0).sin()));
        }
        stop.store(true, Ordering::Relaxed);
        let closed = [&mails, &invoices, &exports].map(|queue| queue.close(Duration::from_secs(2)).map(drop));
        let worked = workers.map(|worker| worker.join().expect("a worker has panicked"));
        closed.into_iter().chain(worked).fold(sold, Result::and)
    })?;
    Ok(broker.close()?)
}

/// Records an order, and pushes the jobs that follow from it.
fn sell(number: usize, orders: &Producer, mails: &Queue, invoices: &Queue, exports: &Queue) -> Result<()> {
    let (customer, product) = (CUSTOMERS[number % CUSTOMERS.len()], PRODUCTS[number % PRODUCTS.len()]);
    let order = format!(
        r#"{{"order":{number},"customer":"{customer}","items":[{{"product":"{product}","kg":{}}}]}}"#,
        number % 4 + 1
    );
    orders.send(ProducerRecord::new("orders", &order).key(customer).header("shop", "market"))?.wait()?;
    let domain = match number % 60 {
        9 => "example.invalid",
        23 | 41 => "busy.example",
        _ => "example.com",
    };
    let mail = format!(r#"{{"to":"{customer}@{domain}","template":"receipt","order":{number}}}"#);
    let priority = if number.is_multiple_of(9) { Priority::High } else { Priority::Normal };
    mails.job(mail).header("locale", "en-GB").priority(priority).push().wait()?;
    invoices.job(&order).push().wait()?;
    if number.is_multiple_of(100) {
        mails
            .job(format!(r#"{{"to":"{customer}@example.com","template":"survey"}}"#))
            .delay(Duration::from_secs(3600))
            .push()
            .wait()?;
        exports.job(format!(r#"{{"report":"orders","customer":"{customer}"}}"#)).push().wait()?;
    }
    Ok(())
}

/// Fails for some addresses. The busy server turns each mail away three times, so retrying its dead letter succeeds.
fn send_mail(job: &Delivery) -> End {
    static TURNED_AWAY: Mutex<BTreeSet<JobId>> = Mutex::new(BTreeSet::new());
    thread::sleep(Duration::from_millis(180));
    let mut turned_away = TURNED_AWAY.lock().expect("a worker has panicked");
    if job.text().contains("@example.invalid") {
        End::Reject("550 no such domain: example.invalid".to_owned())
    } else if job.text().contains("@busy.example") && !turned_away.remove(&job.id()) {
        turned_away.extend((job.delivery_count() == 3).then(|| job.id()));
        End::Fail("could not send the mail: 421 too many connections to busy.example".to_owned())
    } else {
        End::Accept
    }
}

fn export(job: &Delivery) -> Result<End> {
    for percent in 0..100 {
        if job.is_cancelled() {
            return Ok(End::Postpone(Duration::ZERO));
        }
        job.set_progress(format!("{percent} %"))?;
        thread::sleep(Duration::from_millis(80));
    }
    job.set_result("report.csv").map(|()| End::Accept)
}

fn consume(broker: &Broker, group: &str, time_per_order: Duration, is_open: &impl Fn() -> bool) -> Result<()> {
    let config = ConsumerConfig::new().group_id(group).client_id(group).auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = broker.consumer(config.max_poll_records(5))?;
    consumer.subscribe(&["orders"])?;
    while is_open() {
        let count = consumer.poll(Duration::from_millis(200))?.len();
        thread::sleep(time_per_order * count as u32);
        consumer.commit_sync()?;
    }
    consumer.close()
}
