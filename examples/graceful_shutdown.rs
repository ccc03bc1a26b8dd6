//! Produces and consumes until SIGTERM or Ctrl-C, and then shuts down cleanly.
//!
//! ```text
//! cargo run --release --example graceful_shutdown -- [DIR | --bootstrap-server HOST:PORT]
//! ```
//!
//! `--bootstrap-server` uses a Kafka cluster, and needs `--features kafka`.
//!
//! The library installs no signal handlers, because they are process-wide, and only the application knows what else
//! must stop, in which order and how quickly. The application only has to stop its loops, and then close the producer,
//! the consumer and the broker. If it is killed before that, nothing that was acknowledged or committed is lost, but
//! the next open has to check the tails of the logs.

use std::env;
use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use thalweg::consumer::Waker;
use thalweg::{
    AutoOffsetReset, Broker, Consumer, ConsumerConfig, ErrorKind, Producer, ProducerConfig, ProducerRecord, Store,
    TopicConfig,
};

const TOPIC: &str = "ticks";

/// Time between two records; also how long the producer can take to notice a signal.
const TICK: Duration = Duration::from_millis(50);

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

fn main() -> ExitCode {
    match run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE, // the errors have been printed
        Err(error) => {
            report_error("start", &*error);
            ExitCode::FAILURE
        }
    }
}

/// Runs until a signal or an error. Returns whether everything, including the shutdown, succeeded.
fn run() -> Result<bool> {
    let stop = stop_on_signals()?; // before opening, because recovery can take a while
    let store = open()?;
    store.create_topic_if_missing(TOPIC, 1, TopicConfig::new())?;
    let producer = store.producer(ProducerConfig::new())?;
    let config = ConsumerConfig::new().group_id("clock").auto_offset_reset(AutoOffsetReset::Earliest);
    let mut consumer = store.consumer(config.enable_auto_commit(false))?;

    let waker = consumer.waker();
    wake_when_stopped(&stop, waker.clone());

    // Each loop returns when the flag is set, and sets it when it fails, so that both stop together.
    let (produced, consumed) = thread::scope(|scope| {
        let producing = scope.spawn(|| until_stopped(&stop, &waker, || produce(&producer, &stop)));
        let consumed = until_stopped(&stop, &waker, || consume(&mut consumer, &stop));
        (producing.join().unwrap_or_else(|_| Err("it panicked".into())), consumed)
    });

    // Close the producer first, which writes its buffered records. The consumer then leaves its group, after a commit
    // if those are automatic. The broker comes last: it syncs all logs and marks the shutdown as clean. An error in one
    // step does not skip the others.
    let outcomes = [
        ("produce", produced),
        ("consume", consumed),
        ("close the producer", producer.close().map_err(Into::into)),
        ("close the consumer", consumer.close().map_err(Into::into)),
        ("close the broker", store.close().map_err(Into::into)),
    ];
    let failed = outcomes.into_iter().filter_map(|(what, outcome)| Some((what, outcome.err()?)));
    Ok(failed.inspect(|(what, error)| report_error(what, &**error)).count() == 0)
}

/// Opens the directory or the cluster named on the command line. The rest of the program works the same with both.
fn open() -> Result<Box<dyn Store>> {
    let mut arguments = env::args_os().skip(1);
    let first = arguments.next().unwrap_or_else(|| "./thalweg-data".into());
    if first != "--bootstrap-server" {
        return Ok(Box::new(Broker::open(first)?));
    }
    let address =
        arguments.next().and_then(|address| address.into_string().ok()).ok_or("--bootstrap-server needs an address")?;
    #[cfg(feature = "kafka")]
    return Ok(Box::new(thalweg::kafka::Cluster::connect(address)?));
    #[cfg(not(feature = "kafka"))]
    Err(format!("to reach {address}, build it with --features kafka").into())
}

/// Returns a flag that the first signal sets. A second signal terminates the process immediately.
fn stop_on_signals() -> io::Result<Arc<AtomicBool>> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [SIGTERM, SIGINT] {
        flag::register_conditional_shutdown(signal, 128 + signal, Arc::clone(&stop))?;
        flag::register(signal, Arc::clone(&stop))?;
    }
    Ok(stop)
}

/// Wakes the consumer when the flag is set. This needs a thread, because waking takes a lock, which a signal handler
/// must not do.
fn wake_when_stopped(stop: &Arc<AtomicBool>, waker: Waker) {
    let stop = Arc::clone(stop);
    thread::spawn(move || {
        while !stop.load(Ordering::Relaxed) {
            thread::sleep(TICK);
        }
        waker.wake();
    });
}

fn until_stopped(stop: &AtomicBool, waker: &Waker, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let outcome = work();
    stop.store(true, Ordering::Relaxed);
    waker.wake();
    outcome
}

/// Sends one record per tick, and waits until it is on disk. So nothing is in flight when the loop stops.
fn produce(producer: &Producer, stop: &AtomicBool) -> Result<()> {
    while !stop.load(Ordering::Relaxed) {
        producer.send(ProducerRecord::new(TOPIC, "tick"))?.wait()?;
        thread::sleep(TICK);
    }
    Ok(())
}

/// Prints each record, exactly once if the shutdown is clean, because every polled record is printed and committed. It
/// polls without a timeout, because the waker interrupts it.
fn consume(consumer: &mut Consumer, stop: &AtomicBool) -> Result<()> {
    consumer.subscribe(&[TOPIC])?;
    while !stop.load(Ordering::Relaxed) {
        let records = match consumer.poll(Duration::MAX) {
            Err(error) if *error.kind() == ErrorKind::Wakeup => break,
            records => records?,
        };
        for record in records.iter() {
            writeln!(io::stdout(), "{} {}", record.offset(), record.value().unwrap_or_default().escape_ascii())?;
        }
        match consumer.commit_sync() {
            Err(error) if *error.kind() == ErrorKind::Wakeup => break, // the commit continues, and `close` waits for it
            committed => committed?,
        }
    }
    Ok(())
}

fn report_error(what: &str, error: &(dyn Error + Send + Sync)) {
    let _ = writeln!(io::stderr(), "graceful_shutdown: {what}: {error}"); // a failure here cannot be reported
}
